//! Finds a registry's credentials where `docker login` and `podman login` store them: see containers-auth.json(5) and
//! docker-credential-helpers.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use camino::{Utf8Path, Utf8PathBuf};
use model::registry::Registry;
use serde::Deserialize;

use crate::tool::{ToolCommand, ToolRunner};

/// A helper may have to unlock a keyring or to ask a cloud's API. One that hangs has to be reported before the mirror
/// gives up on the registry.
const HELPER_DEADLINE: Duration = Duration::from_secs(10);
/// The name under which Docker stores Docker Hub's credentials.
const DOCKER_HUB_URL: &str = "https://index.docker.io/v1/";
/// The user name that marks a helper's secret as a refresh token.
const TOKEN_USER: &str = "<token>";

/// The files that may have credentials, in the order in which they are searched. `variable` reads the environment.
pub fn auth_files(variable: impl Fn(&str) -> Option<String>) -> Vec<Utf8PathBuf> {
    let below =
        |name: &str, rest: &str| Some(Utf8PathBuf::from(variable(name).filter(|path| !path.is_empty())?).join(rest));
    let docker = below("DOCKER_CONFIG", "config.json");
    let podman = [
        variable("REGISTRY_AUTH_FILE").filter(|path| !path.is_empty()).map(Utf8PathBuf::from),
        below("XDG_RUNTIME_DIR", "containers/auth.json"),
        below("XDG_CONFIG_HOME", "containers/auth.json").or_else(|| below("HOME", ".config/containers/auth.json")),
    ];
    // A file that a variable names comes before the default ones.
    let [named, runtime, config] = podman;
    let default = docker.is_none().then(|| below("HOME", ".docker/config.json")).flatten();
    [named, docker, runtime, config, default].into_iter().flatten().collect()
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

/// A secret, and the file or helper that it came from.
pub(super) struct Login {
    pub(super) secret: Secret,
    pub(super) from: String,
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

/// The first credentials for a repository on `host` in `files`. A file or helper that fails is reported to `warn` and
/// skipped, because public images need no credentials.
pub(super) async fn find(
    files: &[Utf8PathBuf],
    (host, repository): (&str, &str),
    tools: &dyn ToolRunner,
    warn: &(dyn Fn(String) + Sync),
) -> Option<Login> {
    for file in files {
        match find_in(file, host, repository, tools).await {
            Ok(None) => {}
            Ok(login) => return login,
            Err(why) => warn(format!("failed to read credentials for {host} from {file}: {why}")),
        }
    }
    None
}

async fn find_in(
    file: &Utf8Path,
    host: &str,
    repository: &str,
    tools: &dyn ToolRunner,
) -> Result<Option<Login>, String> {
    let text = match support::files::read_document(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| error.to_string())?,
    };
    if text.trim().is_empty() {
        return Ok(None);
    }
    // serde's message could quote a password.
    let config: Config = serde_json::from_str(&text)
        .map_err(|error| format!("invalid JSON at line {}, column {}", error.line(), error.column()))?;
    let own_helper = best(&config.cred_helpers, host, repository);
    if let Some(helper) = own_helper.or(Some(&config.creds_store)).filter(|helper| !helper.is_empty()) {
        let program = format!("docker-credential-{helper}");
        if let Some(secret) = ask_helper(&program, host, tools).await? {
            return Ok(Some(Login { secret, from: program }));
        }
    }
    let secret = best(&config.auths, host, repository).map(Entry::secret).transpose()?.flatten();
    Ok(secret.map(|secret| Login { secret, from: file.to_string() }))
}

/// The entry for a repository. Docker's keys are hosts or URLs; Podman's may name a namespace, and the longest wins.
fn best<'a, T>(entries: &'a BTreeMap<String, T>, host: &str, repository: &str) -> Option<&'a T> {
    let fitting = entries.iter().filter_map(|(key, entry)| {
        let (url, bare) = key.split_once("://").map_or((false, key.as_str()), |(_, bare)| (true, bare));
        let (own_host, path) = bare.split_once('/').unwrap_or((bare, ""));
        let namespace = if url { "" } else { path.trim_end_matches('/') };
        let own_host = own_host.parse::<Registry>().map_or_else(|_| own_host.to_owned(), |name| name.to_string());
        let is_below = namespace.is_empty() || format!("{repository}/").starts_with(&format!("{namespace}/"));
        (own_host == host && is_below).then_some((namespace.len(), entry))
    });
    fitting.max_by_key(|(length, _)| *length).map(|(_, entry)| entry)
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

async fn ask_helper(program: &str, host: &str, tools: &dyn ToolRunner) -> Result<Option<Secret>, String> {
    let server = if host.parse::<Registry>().is_ok_and(|name| name.is_docker_hub()) { DOCKER_HUB_URL } else { host };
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

    #[test]
    fn an_entry_serves_only_its_own_host_and_namespace() {
        let keys = [DOCKER_HUB_URL, "quay.io", "quay.io/team", "https://registry.example:5000"];
        let entries: BTreeMap<String, &str> = keys.map(|key| (key.to_owned(), key)).into();
        let found = |host, repository| best(&entries, host, repository).copied();
        assert_eq!(found("docker.io", "library/busybox"), Some(DOCKER_HUB_URL));
        assert_eq!(found("quay.io", "team/app"), Some("quay.io/team"));
        assert_eq!(found("quay.io", "teammate/app"), Some("quay.io"));
        assert_eq!(found("registry.example:5000", "app"), Some("https://registry.example:5000"));
        assert_eq!((found("registry.example", "app"), found("quay.io.example", "app")), (None, None));
    }

    #[test]
    fn files_that_variables_name_come_first() {
        let files = |set: &[&str]| auth_files(|name| set.contains(&name).then(|| format!("/{name}")));
        assert_eq!(files(&["HOME"]), ["/HOME/.config/containers/auth.json", "/HOME/.docker/config.json"]);
        let all = files(&["HOME", "DOCKER_CONFIG", "REGISTRY_AUTH_FILE", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"]);
        let expected = ["/REGISTRY_AUTH_FILE", "/DOCKER_CONFIG/config.json", "/XDG_RUNTIME_DIR/containers/auth.json"];
        assert_eq!(all[..3], expected);
        assert_eq!(all[3..], ["/XDG_CONFIG_HOME/containers/auth.json"]);
    }
}
