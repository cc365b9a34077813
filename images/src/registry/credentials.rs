//! Finds a registry's credentials where `docker login` and `podman login` store them: see containers-auth.json(5) and
//! docker-credential-helpers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use camino::Utf8PathBuf;
use model::registry::Registry;
use serde::Deserialize;

use super::endpoint::{Endpoint, Scheme};
use crate::tool::{ToolCommand, ToolRunner};

/// A helper may have to unlock a keyring or to ask a cloud's API. One that hangs has to be reported before the mirror
/// gives up on the registry.
const HELPER_DEADLINE: Duration = Duration::from_secs(10);
/// The name under which Docker stores Docker Hub's credentials.
const DOCKER_HUB_URL: &str = "https://index.docker.io/v1/";
/// The user name that marks a helper's secret as a refresh token.
const TOKEN_USER: &str = "<token>";

/// The variable that holds a whole configuration, as GitLab and Docker 28.3 read it.
const CONFIG_ENV: &str = "DOCKER_AUTH_CONFIG";
/// Where Podman stores logins without `XDG_RUNTIME_DIR`.
const PODMAN_FOLDER: &str = "/run/containers";

/// The places that may have credentials, in the order in which they are searched.
#[derive(Debug, Clone)]
pub struct Credentials(Vec<Source>);

#[derive(Clone)]
enum Source {
    File(Utf8PathBuf),
    /// The value of [`CONFIG_ENV`].
    Variable(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::File(path) => path.as_str(),
            Self::Variable(_) => CONFIG_ENV,
        })
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A secret for one registry. It has no `Debug`, so that it cannot be logged.
pub(super) enum Secret {
    Password {
        user: String,
        password: String,
    },
    /// An OAuth 2 refresh token, which Docker calls an identity token.
    RefreshToken(String),
}

/// A secret, and where it came from.
pub(super) struct Found {
    pub(super) secret: Secret,
    /// The file, variable or helper.
    pub(super) from: String,
    /// The name under which it is stored there.
    key: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Config {
    auths: BTreeMap<String, Entry>,
    cred_helpers: BTreeMap<String, String>,
    creds_store: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperAnswer {
    username: String,
    secret: String,
}

impl Credentials {
    /// The places that this process's environment names, and the default ones.
    #[must_use]
    pub fn from_env() -> Self {
        Self::read(|name| std::env::var(name).ok(), nix::unistd::getuid().as_raw())
    }

    /// The places of the user `uid`, whose environment `variable` reads.
    pub fn read(variable: impl Fn(&str) -> Option<String>, uid: u32) -> Self {
        let set = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let below = |name: &str, rest: &str| Some(Source::File(Utf8PathBuf::from(set(name)?).join(rest)));
        let docker = below("DOCKER_CONFIG", "config.json");
        let default = below("HOME", ".docker/config.json").filter(|_| docker.is_none());
        // What a variable names comes before the default files.
        let sources = [
            set("REGISTRY_AUTH_FILE").map(|path| Source::File(path.into())),
            set(CONFIG_ENV).map(Source::Variable),
            docker,
            below("XDG_RUNTIME_DIR", "containers/auth.json")
                .or_else(|| Some(Source::File(format!("{PODMAN_FOLDER}/{uid}/auth.json").into()))),
            below("XDG_CONFIG_HOME", "containers/auth.json").or_else(|| below("HOME", ".config/containers/auth.json")),
            default,
        ];
        Self(sources.into_iter().flatten().collect())
    }

    /// The first credentials for a repository. A file or helper that fails is reported to `warn` and skipped, because
    /// public images need no credentials.
    pub(super) async fn find(
        &self,
        endpoint: &Endpoint,
        repository: &str,
        tools: &dyn ToolRunner,
        warn: &(dyn Fn(String) + Sync),
    ) -> Option<Found> {
        for source in &self.0 {
            match source.find(endpoint, repository, tools).await {
                Ok(None) => {}
                Ok(found) => return found,
                Err(why) => warn(format!("failed to read credentials for {} from {source}: {why}", endpoint.server)),
            }
        }
        None
    }

    /// Describes the logins that pulls from `endpoint` would use, without their content: the one for all repositories,
    /// and those for single namespaces.
    pub async fn describe(
        &self,
        endpoint: &Endpoint,
        tools: &dyn ToolRunner,
        warn: &(dyn Fn(String) + Sync),
    ) -> Vec<String> {
        let mut namespaces = BTreeSet::from([endpoint.prefix.trim_end_matches('/').to_owned()]);
        for config in self.0.iter().filter_map(|source| source.config().ok()) {
            let own = config.auths.keys().filter_map(|key| Some(namespace_of(key, endpoint)?.0.to_owned()));
            namespaces.extend(own.filter(|namespace| namespace.starts_with(&endpoint.prefix)));
        }
        let mut logins = Vec::new();
        for namespace in namespaces {
            let found = self.find(endpoint, &namespace, tools, warn).await;
            let login = found.map(|Found { key, from, .. }| format!("the login for {key} from {from}"));
            logins.extend(login.filter(|login| !logins.contains(login)));
        }
        logins
    }
}

impl Source {
    fn config(&self) -> Result<Config, String> {
        let text = match self {
            Self::Variable(text) => text.clone(),
            // Other users may not even look into Podman's folder.
            Self::File(path) if path.starts_with(PODMAN_FOLDER) && !path.exists() => String::new(),
            Self::File(path) => match support::files::read_document(path) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
                text => text.map_err(|error| error.to_string())?,
            },
        };
        if text.trim().is_empty() {
            return Ok(Config::default());
        }
        // serde's message could quote a password.
        serde_json::from_str(&text)
            .map_err(|error| format!("invalid JSON at line {}, column {}", error.line(), error.column()))
    }

    async fn find(
        &self,
        endpoint: &Endpoint,
        repository: &str,
        tools: &dyn ToolRunner,
    ) -> Result<Option<Found>, String> {
        let config = self.config()?;
        let own_helper = fitting(&config.cred_helpers, endpoint, repository).into_iter().next();
        let entries = fitting(&config.auths, endpoint, repository);
        let helper = own_helper.map_or(&config.creds_store, |(_, helper)| helper);
        if !helper.is_empty() {
            // A helper knows a login only by the name that `docker login` was given, which is also a key in the file.
            let written = own_helper.map(|(key, _)| key).or(entries.first().map(|(key, _)| *key));
            let usual = usual_key(endpoint);
            let from = format!("docker-credential-{helper}");
            for key in std::iter::once(usual).chain(written.filter(|key| *key != usual)) {
                if let Some(secret) = ask_helper(&from, key, tools).await? {
                    return Ok(Some(Found { secret, from, key: key.to_owned() }));
                }
            }
        }
        for (key, entry) in entries {
            if let Some(secret) = entry.secret()? {
                return Ok(Some(Found { secret, from: self.to_string(), key: key.to_owned() }));
            }
        }
        Ok(None)
    }
}

/// The key under which `docker login` stores the credentials for a server.
fn usual_key(endpoint: &Endpoint) -> &str {
    if endpoint.server.parse::<Registry>().is_ok_and(|name| name.is_docker_hub()) {
        DOCKER_HUB_URL
    } else {
        &endpoint.server
    }
}

/// The entries that apply to a repository, best first: the longest namespace, then the key that is closest to the usual one.
fn fitting<'a, T>(entries: &'a BTreeMap<String, T>, endpoint: &Endpoint, repository: &str) -> Vec<(&'a str, &'a T)> {
    let ranked = entries.iter().filter_map(|(key, entry)| {
        let (namespace, closeness) = namespace_of(key, endpoint)?;
        let is_below = namespace.is_empty() || format!("{repository}/").starts_with(&format!("{namespace}/"));
        is_below.then_some(((namespace.len(), closeness), key.as_str(), entry))
    });
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_by_key(|(rank, ..)| std::cmp::Reverse(*rank));
    ranked.into_iter().map(|(_, key, entry)| (key, entry)).collect()
}

/// How closely a key names a server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Closeness {
    Url,
    Host,
    Usual,
}

/// The namespace that a key is for, which is empty for the whole server; `None` for a key of another server. Docker's
/// keys are hosts or URLs, and Podman's may add a namespace to the host.
fn namespace_of<'a>(key: &'a str, endpoint: &Endpoint) -> Option<(&'a str, Closeness)> {
    // Since 27.2, `docker login` keeps the tokens of its web login beside the password. The registry refuses them.
    if key.strip_prefix(DOCKER_HUB_URL).is_some_and(|rest| !rest.is_empty()) {
        return None;
    }
    let canonical = |host: &str| {
        let host = host.strip_suffix(if endpoint.scheme == Scheme::Http { ":80" } else { ":443" }).unwrap_or(host);
        host.parse::<Registry>().map_or_else(|_| host.to_ascii_lowercase(), |name| name.to_string())
    };
    let after_scheme = key.split_once("://").map(|(_, rest)| rest);
    let bare = after_scheme.unwrap_or(key);
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    (canonical(host) == canonical(&endpoint.server)).then(|| match after_scheme {
        _ if key == usual_key(endpoint) => ("", Closeness::Usual),
        Some(_) => ("", Closeness::Url),
        None => (path.trim_end_matches('/'), Closeness::Host),
    })
}

impl Entry {
    fn secret(&self) -> Result<Option<Secret>, String> {
        let password =
            |user: &str, password: &str| Secret::Password { user: user.to_owned(), password: password.to_owned() };
        if !self.identitytoken.is_empty() {
            return Ok(Some(Secret::RefreshToken(self.identitytoken.clone())));
        }
        if self.auth.is_empty() {
            return Ok((!self.username.is_empty()).then(|| password(&self.username, &self.password)));
        }
        let pair = STANDARD.decode(self.auth.trim()).ok().and_then(|pair| String::from_utf8(pair).ok());
        // `echo user:password | base64` leaves a newline in it.
        let pair = pair.as_deref().and_then(|pair| pair.trim_end_matches(['\r', '\n']).split_once(':'));
        pair.map(|(user, secret)| Some(password(user, secret)))
            .ok_or_else(|| "expected USER:PASSWORD in base64 as `auth`".to_owned())
    }
}

async fn ask_helper(program: &str, server: &str, tools: &dyn ToolRunner) -> Result<Option<Secret>, String> {
    let script = r#"printf '%s' "$2" | "$1" get"#;
    let command = ToolCommand::new(program, "sh").args(["-c", script, "sh", program, server]).deadline(HELPER_DEADLINE);
    let exit = tools.run(command).await.map_err(|_| format!("{program} did not finish"))?;
    if !exit.success() {
        let reason = exit.output_tail.lines().next().unwrap_or_default();
        let is_unknown_host = reason.contains("credentials not found");
        return if is_unknown_host { Ok(None) } else { Err(format!("{program} {exit}: {reason:.200}")) };
    }
    // What the helper has logged follows its answer.
    let answer = serde_json::Deserializer::from_str(&exit.output_tail).into_iter::<HelperAnswer>().next();
    let HelperAnswer { username, secret } =
        answer.and_then(Result::ok).ok_or_else(|| format!("{program} did not return a Username and Secret"))?;
    Ok(match username.as_str() {
        _ if secret.is_empty() => None,
        TOKEN_USER => Some(Secret::RefreshToken(secret)),
        _ => Some(Secret::Password { user: username, password: secret }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The best of `keys` for an image, which is pulled from `mirror` if there is one.
    fn best(keys: &[&str], image: &str, mirror: Option<&str>) -> Option<String> {
        let (registry, repository) = image.split_once('/').unwrap();
        let mirrors = Vec::from_iter(mirror.map(|url| format!("{registry}={url}").parse().unwrap()));
        let entries: BTreeMap<String, ()> = keys.iter().map(|key| ((*key).to_owned(), ())).collect();
        let found = fitting(&entries, &Endpoint::of(&registry.parse().unwrap(), &mirrors), repository);
        found.first().map(|(key, ())| (*key).to_owned())
    }

    #[test]
    fn an_entry_serves_only_its_own_host_and_namespace() {
        let keys = [DOCKER_HUB_URL, "quay.io", "quay.io/team", "https://registry.example:5000"];
        let found = |image| best(&keys, image, None);
        assert_eq!(found("docker.io/library/busybox").unwrap(), DOCKER_HUB_URL);
        assert_eq!(found("quay.io/team/app").unwrap(), "quay.io/team");
        assert_eq!(found("quay.io/teammate/app").unwrap(), "quay.io");
        assert_eq!(found("registry.example:5000/app").unwrap(), "https://registry.example:5000");
        assert_eq!((found("registry.example/app"), found("quay.io.example/app")), (None, None));
    }

    #[test]
    fn the_key_of_docker_login_comes_first_and_its_tokens_are_never_used() {
        let tokens = ["https://index.docker.io/v1/access-token", "https://index.docker.io/v1/refresh-token"];
        let keys = [&tokens[..], &["docker.io", DOCKER_HUB_URL, "https://registry-1.docker.io"]].concat();
        assert_eq!(best(&keys, "docker.io/library/busybox", None).unwrap(), DOCKER_HUB_URL);
        assert_eq!(best(&tokens, "docker.io/library/busybox", None), None);
        assert_eq!(best(&["ghcr.io", "https://ghcr.io/v2/"], "ghcr.io/team/app", None).unwrap(), "ghcr.io");
    }

    #[test]
    fn the_default_port_may_be_written_or_left_out() {
        let (with, without) = ("gitlab.example:443", "gitlab.example");
        assert_eq!(best(&[with], "gitlab.example/app", None).unwrap(), with);
        assert_eq!(best(&[without], "gitlab.example:443/app", None).unwrap(), without);
        assert_eq!(best(&[with, without], "gitlab.example:443/app", None).unwrap(), with);
        assert_eq!(best(&[with], "docker.io/app", Some("https://gitlab.example:443/group")).unwrap(), with);
        assert_eq!(best(&[with], "docker.io/app", Some("http://gitlab.example")), None);
    }

    #[test]
    fn places_that_variables_name_come_first() {
        let places = |set: &[&str]| {
            let Credentials(sources) = Credentials::read(|name| set.contains(&name).then(|| format!("/{name}")), 7);
            sources.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(
            places(&["HOME"]),
            ["/run/containers/7/auth.json", "/HOME/.config/containers/auth.json", "/HOME/.docker/config.json"]
        );
        let all =
            places(&["HOME", "DOCKER_CONFIG", CONFIG_ENV, "REGISTRY_AUTH_FILE", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"]);
        assert_eq!(all[..3], ["/REGISTRY_AUTH_FILE", CONFIG_ENV, "/DOCKER_CONFIG/config.json"]);
        assert_eq!(all[3..], ["/XDG_RUNTIME_DIR/containers/auth.json", "/XDG_CONFIG_HOME/containers/auth.json"]);
    }
}
