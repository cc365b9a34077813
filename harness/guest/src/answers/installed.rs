//! Parses what a node says about the k3s that an installer has set up.
//!
//! k3s publishes its merged settings on its node object. Its unit and its files tell why there is no such object yet, and
//! the kind of an external datastore, which k3s hides. All of these may have secrets, so errors quote no line.

use std::collections::BTreeMap;

use k3s::flags::{SHORT, is_switch};
use serde_json::Value;
use support::text::yaml;

use super::output::{GuestOutput, expected};
use super::refused::Refused;
use crate::quote;

/// The flags that the harness has to know, each with its variable.
const FLAGS: [(&str, Option<&str>); 11] = [
    ("config", Some("K3S_CONFIG_FILE")),
    ("data-dir", Some("K3S_DATA_DIR")),
    ("datastore-endpoint", Some("K3S_DATASTORE_ENDPOINT")),
    ("disable-agent", None),
    ("disable-apiserver", None),
    ("disable-etcd", None),
    ("disable-helm-controller", None),
    ("disable-network-policy", None),
    ("etcd-snapshot-dir", None),
    ("https-listen-port", None),
    ("server", Some("K3S_URL")),
];
const VALUE_MAX_BYTES: usize = 1024;

/// The values of those flags. Of a datastore's endpoint, only the scheme is kept.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Settings(BTreeMap<&'static str, String>);

impl Settings {
    /// Reads the annotations `k3s.io/node-args` and `k3s.io/node-env`.
    pub(super) fn published(args: &str, variables: Option<&str>) -> Option<Self> {
        let mut settings = Self::default();
        let variables: BTreeMap<String, String> = serde_json::from_str(variables.unwrap_or("{}")).ok()?;
        variables.iter().for_each(|(name, value)| settings.set_variable(name, value));
        settings.add_arguments(&serde_json::from_str::<Vec<String>>(args).ok()?);
        Some(settings)
    }

    fn set(&mut self, name: &str, value: &str) {
        let Some((flag, _)) = FLAGS.into_iter().find(|(flag, _)| *flag == long_name(name)) else { return };
        let value = match flag {
            "datastore-endpoint" if !value.is_empty() => {
                value.split_once("://").map_or("unknown", |(scheme, _)| scheme)
            }
            // `-c` may also be an option of a shell that starts k3s.
            "config" if name == "c" && !value.ends_with("ml") => return,
            _ => value.trim().trim_end_matches('/'),
        };
        self.0.insert(flag, value[..value.floor_char_boundary(VALUE_MAX_BYTES)].to_owned());
    }

    fn set_variable(&mut self, name: &str, value: &str) {
        // Older releases set `K3S_DATA_DIR` themselves, to the folder `data/HASH` with their programs.
        let value =
            value.rsplit_once("/data/").filter(|(_, hash)| hash.len() == 64).map_or(value, |(folder, _)| folder);
        FLAGS.iter().filter(|(_, variable)| *variable == Some(name)).for_each(|(flag, _)| self.set(flag, value));
    }

    fn add_arguments(&mut self, words: &[String]) {
        for (at, word) in words.iter().enumerate().filter(|(_, word)| word.starts_with('-')) {
            let word = word.trim_start_matches('-');
            let is_value = |next: &&String| is_switch(word) != Some(true) || go_bool(next).is_some();
            let next = words.get(at + 1).filter(is_value).map_or("true", String::as_str);
            let (name, value) = word.split_once('=').unwrap_or((word, next));
            self.set(name, value);
        }
    }

    /// A file that k3s cannot read either adds nothing: k3s itself reports it.
    fn add_file(&mut self, bytes: &[u8]) {
        let text = support::text::encoding::decode(bytes.to_vec()).unwrap_or_default();
        let documents = yaml::parse_manifests(&text, "config.yaml").ok().flatten().unwrap_or_default();
        for (key, value) in documents.first().and_then(|first| first.value.as_object()).into_iter().flatten() {
            match value {
                Value::String(text) => self.set(key, text),
                Value::Null => self.set(key, ""),
                other => self.set(key, &other.to_string()),
            }
        }
    }

    /// The value of a flag. It may have any character.
    #[must_use]
    pub fn value(&self, flag: &str) -> Option<&str> {
        self.0.get(flag).map(String::as_str).filter(|value| !value.is_empty())
    }

    #[must_use]
    pub fn is_on(&self, flag: &str) -> bool {
        self.value(flag).and_then(go_bool) == Some(true)
    }

    /// The arguments that the plan needs.
    ///
    /// # Errors
    /// A folder is not a plain word for a shell.
    pub fn for_plan(&self) -> Result<Vec<String>, Refused> {
        let switches = ["disable-apiserver", "disable-etcd"].into_iter().filter(|flag| self.is_on(flag));
        let folders = ["data-dir", "etcd-snapshot-dir"].into_iter().filter_map(|flag| {
            let folder = self.value(flag).filter(|folder| *folder != k3s::paths::DATA_DIR)?;
            Some(plain(flag, folder).map(|folder| format!("--{flag}={folder}")))
        });
        switches.map(|flag| Ok(format!("--{flag}"))).chain(folders).collect()
    }
}

fn long_name(name: &str) -> &str {
    SHORT.iter().find(|(short, _)| *short == name).map_or(name, |(_, long)| long)
}

fn go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

fn plain(field: &str, text: &str) -> Result<String, Refused> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._+@:-".contains(&byte));
    if is_plain && !text.starts_with('-') && (1..VALUE_MAX_BYTES).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(expected(field, "a word without special characters", text.as_bytes()))
}

/// A unit that runs k3s. Its own texts are plain words for a shell.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct InstalledUnit {
    pub name: String,
    /// systemd's `ActiveState`.
    pub state: String,
    pub is_server: bool,
    pub binary: String,
    /// This and `settings` are complete after [`InstalledUnit::add_details`].
    pub version: String,
    pub settings: Settings,
    arguments: Settings,
}

impl InstalledUnit {
    /// Reads the units of a node, and leaves out those that do not run k3s.
    ///
    /// # Errors
    /// A name has special characters.
    pub fn read_all(output: &GuestOutput) -> Result<Vec<Self>, Refused> {
        let fields: Vec<_> = output.split_nul().into_iter().map(String::from_utf8_lossy).collect();
        let mut units = Vec::new();
        for [name, state, variables, command] in fields.as_chunks().0 {
            let (mut unit, mut words) = (Self::default(), Vec::new());
            let lines = variables.lines().chain(command.lines()).filter(|line| !line.trim_start().starts_with('#'));
            for word in lines.flat_map(str::split_whitespace).map(|word| word.replace(['"', '\'', '\\', ';'], "")) {
                // A variable may hold arguments, as in `ARGS="--disable-etcd"`.
                let (variable, value) = word.split_once('=').filter(|_| !word.starts_with('-')).unwrap_or(("", &word));
                unit.settings.set_variable(variable, value);
                words.push(value.to_owned());
            }
            let is_k3s = |pair: &&[String]| {
                pair[0].rsplit('/').next() == Some("k3s") && ["server", "agent"].contains(&pair[1].as_str())
            };
            let Some([binary, role]) = words.windows(2).find(is_k3s) else { continue };
            unit.arguments.add_arguments(&words);
            let (name, state, binary) = (plain("unit", name)?, plain("state", state)?, plain("program", binary)?);
            units.push(Self { name, state, binary, is_server: role == "server", ..unit });
        }
        Ok(units)
    }

    /// A command that prints the path and the version of its k3s, and its configuration files in k3s's order.
    #[must_use]
    pub fn details_command(&self) -> String {
        let config = self.settings.value("config").or(self.arguments.value("config"));
        let (binary, config) = (&self.binary, quote(config.unwrap_or(k3s::paths::CONFIG)));
        format!(
            "LC_ALL=C; command -v {binary}; printf '\\0'; {binary} --version; \
             for f in {config} {config}.d/*; do case $f in {config} | *.[yY][aA][mM][lL] | *.[yY][mM][lL]) \
             printf '\\0'; cat \"$f\";; esac; done 2>/dev/null; exit 0"
        )
    }

    /// Reads the output of that command.
    ///
    /// # Errors
    /// The program has not printed a version.
    pub fn add_details(&mut self, output: &GuestOutput) -> Result<(), Refused> {
        let mut fields = output.split_nul().into_iter();
        let [path, version] = [(); 2].map(|()| String::from_utf8_lossy(fields.next().unwrap_or_default()));
        self.binary = plain("program", path.trim())?;
        self.version = plain("version", version.split_whitespace().nth(2).unwrap_or_default())?;
        fields.for_each(|file| self.settings.add_file(file));
        self.settings.0.extend(self.arguments.0.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(text: &str) -> GuestOutput {
        GuestOutput::from(text.as_bytes().to_vec())
    }

    #[test]
    fn files_are_read_as_k3s_reads_them() {
        for (files, arguments, is_on) in [
            ("disable-etcd: no", "", false),
            ("disable-etcd: False", "", false),
            ("disable-etcd: true\0disable-etcd: false", "", false),
            ("disable-etcd: true", "--disable-etcd=false", false),
            ("  disable-etcd: yes\r\n  debug: true\r\n", "", true),
            ("{\"disable-etcd\": true}", "", true),
            ("", "--disable-etcd ; ignore_errors=no", true),
        ] {
            let listed = output(&format!("k3s.service\0active\0\0argv[]=k3s server {arguments}\0"));
            let mut unit = InstalledUnit::read_all(&listed).unwrap().remove(0);
            unit.add_details(&output(&format!("/bin/k3s\n\0k3s version v1+k3s1 (0a)\n\0{files}"))).unwrap();
            assert_eq!(unit.settings.is_on("disable-etcd"), is_on, "{files} {arguments}");
        }
    }

    #[test]
    fn published_arguments_win_over_variables() {
        let args = r#"["server","--disable-etcd","false","--disable-apiserver","-d","/b/"]"#;
        let settings = Settings::published(args, Some(r#"{"K3S_DATA_DIR":"/a"}"#)).unwrap();
        assert_eq!(settings.for_plan().unwrap(), ["--disable-apiserver", "--data-dir=/b"]);
    }

    #[test]
    fn nothing_that_a_shell_would_act_on_is_accepted() {
        for text in ["k3s;id\0active\0\0k3s server\0", "-x\0active\0\0k3s agent\0", "k3s\0active\0\0$(id)/k3s agent\0"]
        {
            assert!(InstalledUnit::read_all(&output(text)).is_err(), "{text}");
        }
        assert!(Settings::published(r#"["--data-dir","/$(id)"]"#, None).unwrap().for_plan().is_err());
    }
}
