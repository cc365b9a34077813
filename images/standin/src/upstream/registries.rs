//! Translates k3s's `registries.yaml` into containerd's configuration: a `hosts.toml` for each registry.
//! Source: k3s `pkg/agent/containerd/config.go`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};

use super::UpstreamError;
use crate::{layout, logfmt, yaml};

#[derive(Debug, Default, Deserialize)]
struct Registries {
    mirrors: Option<BTreeMap<String, Option<Mirror>>>,
    configs: Option<BTreeMap<String, Config>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Mirror {
    endpoint: Vec<String>,
    rewrite: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Config {
    auth: BTreeMap<String, String>,
    tls: Tls,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Tls {
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    insecure_skip_verify: Option<String>,
}

/// Reads `file` if it exists, and writes the registries' files below `hosts`. Returns the section of containerd's
/// `config.toml` that has the credentials.
pub(super) fn configure(file: &Path, hosts: &Path) -> Result<String, UpstreamError> {
    let text = layout::read_if_exists(file)?.unwrap_or_default();
    let registries = parse(&text).map_err(|reason| UpstreamError::Registries { path: file.to_owned(), reason })?;
    // The folder does not exist at the first start.
    let _ = std::fs::remove_dir_all(hosts);
    for (folder, text) in registries.hosts_files() {
        layout::write(&hosts.join(folder).join("hosts.toml"), 0o600, text.as_bytes())?;
    }
    Ok(registries.credentials())
}

fn parse(text: &str) -> Result<Registries, String> {
    match yaml::spelt(text.trim_start_matches('\u{feff}'))? {
        Value::Null => Ok(Registries::default()),
        value => serde_json::from_value(value).map_err(|error| error.to_string()),
    }
}

impl Registries {
    /// The text of `hosts.toml` by the name of its folder.
    fn hosts_files(&self) -> BTreeMap<&str, String> {
        let mirrors = self.mirrors.iter().flatten();
        let names = mirrors.clone().map(|(name, _)| name).chain(self.configs.iter().flatten().map(|(name, _)| name));
        let mut files: BTreeMap<&str, String> = names.map(|name| (name.as_str(), self.tls(name))).collect();
        for (name, mirror) in mirrors.filter_map(|(name, mirror)| Some((name, mirror.as_ref()?))) {
            if !mirror.rewrite.is_empty() {
                logfmt::warn(format!("rewrite rules for {name} have no effect in the stand-in"));
            }
            let text = files.entry(name).or_default();
            for endpoint in &mirror.endpoint {
                let url = if endpoint.contains("://") { endpoint.clone() } else { format!("https://{endpoint}") };
                let host = url.split('/').nth(2).unwrap_or_default();
                let _ =
                    write!(text, "[host.{}]\ncapabilities = [\"pull\", \"resolve\"]\n{}", json!(url), self.tls(host));
            }
        }
        files.into_iter().map(|(name, text)| (if name == "*" { "_default" } else { name }, text)).collect()
    }

    /// The TLS settings for a host, as lines of `hosts.toml`.
    fn tls(&self, host: &str) -> String {
        let Some(Config { tls, .. }) = self.configs.as_ref().and_then(|configs| configs.get(host)) else {
            return String::new();
        };
        let authority = tls.ca_file.as_ref().map(|file| format!("ca = {}\n", json!(file)));
        let client = tls.cert_file.as_ref().zip(tls.key_file.as_ref());
        let client = client.map(|pair| format!("client = [{}]\n", json!(pair)));
        let is_true = |word: &String| ["true", "yes", "y", "on"].contains(&word.to_lowercase().as_str());
        let insecure =
            tls.insecure_skip_verify.as_ref().is_some_and(is_true).then(|| "skip_verify = true\n".to_owned());
        [authority, client, insecure].into_iter().flatten().collect()
    }

    fn credentials(&self) -> String {
        let mut text = String::new();
        for (host, config) in self.configs.iter().flatten().filter(|(_, config)| !config.auth.is_empty()) {
            let _ = writeln!(text, "[plugins.\"io.containerd.grpc.v1.cri\".registry.configs.{}.auth]", json!(host));
            for (key, value) in &config.auth {
                let _ = writeln!(text, "{} = {}", json!(key.replace('_', "")), json!(value));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_get_the_tls_settings_and_credentials_of_their_host() {
        let registries = parse(
            "mirrors:\n  docker.io: {endpoint: ['http://127.0.0.1:5000', 'cache:443']}\n  '*':\n\
             configs:\n  cache:443:\n    auth: {username: me, password: 'a\"b'}\n    tls: {ca_file: /ca.crt}\n",
        )
        .unwrap();
        let files = registries.hosts_files();
        assert_eq!(files.keys().copied().collect::<Vec<_>>(), ["_default", "cache:443", "docker.io"]);
        assert_eq!(
            files["docker.io"],
            "[host.\"http://127.0.0.1:5000\"]\ncapabilities = [\"pull\", \"resolve\"]\n\
             [host.\"https://cache:443\"]\ncapabilities = [\"pull\", \"resolve\"]\nca = \"/ca.crt\"\n"
        );
        assert!(
            registries
                .credentials()
                .ends_with(".\"cache:443\".auth]\n\"password\" = \"a\\\"b\"\n\"username\" = \"me\"\n")
        );
    }

    #[test]
    fn scalars_and_merge_keys_are_read_as_by_k3s() {
        let text = "lax: &lax {insecure_skip_verify: yes}\nconfigs:\n  a: {auth: {password: 1.50}, tls: {<<: *lax}}\n";
        let registries = parse(text).unwrap();
        assert_eq!(registries.hosts_files()["a"], "skip_verify = true\n");
        assert!(registries.credentials().ends_with("\"password\" = \"1.50\"\n"));
    }

    #[test]
    fn an_empty_file_configures_nothing_and_a_wrong_one_is_an_error() {
        assert!(parse("").unwrap().hosts_files().is_empty());
        assert!(parse("mirrors: [docker.io]").unwrap_err().contains("expected a map"));
    }
}
