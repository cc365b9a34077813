//! The parsing of a command line against the table of k3s's flags, with the error phrasing of the library k3s uses
//! (`flag provided but not defined: -name`).

use std::collections::BTreeMap;

use crate::k3s_flags::Kind::{Bool, List, Value};
use crate::k3s_flags::Scope::{Agent, Both, Server};
use crate::k3s_flags::{K3S_FLAGS, K3sFlag, flag};

/// The flags that the stand-in acts on; the others are accepted with a warning that they have no effect. Flags that
/// disable components it never runs count as effective.
const EFFECTIVE: &[&str] = &[
    "advertise-address",
    "advertise-port",
    "apiserver-bind-address",
    "apiserver-port",
    "bind-address",
    "cluster-cidr",
    "cluster-init",
    "cluster-reset",
    "cluster-reset-restore-path",
    "config",
    "data-dir",
    "datastore-endpoint",
    "disable",
    "disable-apiserver",
    "disable-cloud-controller",
    "disable-etcd",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "etcd-arg",
    "etcd-snapshot-dir",
    "flannel-iface",
    "https-listen-port",
    "kube-cloud-controller-manager-arg",
    "kube-controller-manager-arg",
    "kube-scheduler-arg",
    "kubelet-arg",
    "node-external-ip",
    "node-ip",
    "node-label",
    "node-name",
    "node-taint",
    "server",
    "service-cidr",
    "supervisor-port",
    "tls-san",
    "token",
    "token-file",
    "write-kubeconfig",
    "write-kubeconfig-mode",
];

const SHORT: &[(&str, &str)] = &[
    ("c", "config"),
    ("d", "data-dir"),
    ("t", "token"),
    ("s", "server"),
    ("i", "node-ip"),
    ("o", "write-kubeconfig"),
    ("l", "log"),
];

/// The variables from which k3s reads flags that are not given.
const VARIABLES: &[(&str, &str)] = &[
    ("K3S_CONFIG_FILE", "config"),
    ("K3S_DATA_DIR", "data-dir"),
    ("K3S_TOKEN", "token"),
    ("K3S_TOKEN_FILE", "token-file"),
    ("K3S_URL", "server"),
    ("K3S_NODE_NAME", "node-name"),
    ("K3S_CLUSTER_INIT", "cluster-init"),
    ("K3S_CLUSTER_RESET", "cluster-reset"),
    ("K3S_DATASTORE_ENDPOINT", "datastore-endpoint"),
    ("K3S_KUBECONFIG_OUTPUT", "write-kubeconfig"),
    ("K3S_KUBECONFIG_MODE", "write-kubeconfig-mode"),
    ("K3S_AGENT_TOKEN", "agent-token"),
    ("K3S_DEBUG", "debug"),
];

/// Hidden flags for tests on one host: a different /etc/rancher, a loopback address other than 127.0.0.1, and leaving
/// the host's modules and sysctls unchanged (which also disables etcd's fsync). A guest never sets them.
const STANDIN_FLAGS: &[K3sFlag] = &[
    flag("standin-etc-dir", Value, Both),
    flag("standin-loopback", Value, Both),
    flag("standin-keep-host", Bool, Both),
];

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum FlagError {
    #[error("flag provided but not defined: -{0}")]
    Undefined(String),
    #[error("flag needs an argument: -{0}")]
    NeedsArgument(String),
    #[error("invalid boolean value \"{value}\" for -{name}: parse error")]
    Bool { name: String, value: String },
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("unexpected argument \"{0}\"")]
    Positional(String),
}

/// Flags as given: scalars keep the last value, lists all of them (comma lists split).
#[derive(Debug, Default, Clone)]
pub(crate) struct Values(BTreeMap<&'static str, Vec<String>>);

impl Values {
    pub(crate) fn last(&self, name: &str) -> Option<&str> {
        self.0.get(name).and_then(|v| v.last()).map(String::as_str)
    }
    /// The values as they were given, with their commas.
    pub(crate) fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map(Vec::as_slice).unwrap_or_default()
    }
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        let given = self.all(name);
        given.iter().flat_map(|v| v.split(',')).map(str::trim).filter(|v| !v.is_empty()).map(str::to_owned).collect()
    }
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.last(name) == Some("true")
    }
    /// Flags that were given and have no effect here.
    pub(crate) fn without_effect(&self) -> Vec<&'static str> {
        let given = K3S_FLAGS.iter().map(|flag| flag.name).filter(|name| self.0.contains_key(name));
        given.filter(|name| !EFFECTIVE.contains(name)).collect()
    }
}

/// Whether a flag takes no value.
pub(crate) fn is_switch(name: &str) -> bool {
    [true, false].into_iter().find_map(|server| find(name, server)).is_some_and(|flag| flag.kind == Bool)
}

/// The flag with this long or short name, if current k3s has it in the given mode (server or agent).
pub(crate) fn find(name: &str, server: bool) -> Option<&'static K3sFlag> {
    let name = SHORT.iter().find(|(short, _)| *short == name).map_or(name, |(_, name)| *name);
    let other = if server { Agent } else { Server };
    K3S_FLAGS.iter().chain(STANDIN_FLAGS).find(|flag| flag.name == name && flag.last.is_none() && flag.scope != other)
}

/// Parses `args`. Scalars that are not given come from the environment.
pub(crate) fn parse(args: &[String], server: bool, env: impl Fn(&str) -> Option<String>) -> Result<Values, FlagError> {
    let mut values = Values::default();
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let Some(body) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) else {
            return Err(FlagError::Positional(arg.clone()));
        };
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(FlagError::Syntax(arg.clone()));
        }
        let flag = find(name, server).ok_or_else(|| FlagError::Undefined(name.to_owned()))?;
        let value = match (flag.kind, inline) {
            (Bool, inline) => {
                let value = inline.unwrap_or_else(|| "true".to_owned());
                match value.as_str() {
                    "true" | "1" | "t" | "T" | "TRUE" | "True" => "true".to_owned(),
                    "false" | "0" | "f" | "F" | "FALSE" | "False" => "false".to_owned(),
                    _ => return Err(FlagError::Bool { name: name.to_owned(), value }),
                }
            }
            (Value | List, Some(value)) => value,
            (Value | List, None) => rest.next().ok_or_else(|| FlagError::NeedsArgument(name.to_owned()))?.clone(),
        };
        values.0.entry(flag.name).or_default().push(value);
    }
    for (variable, name) in VARIABLES {
        if let (Some(flag), Some(value)) = (find(name, server), env(variable).filter(|value| !value.is_empty())) {
            values.0.entry(flag.name).or_insert_with(|| vec![value]);
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn values_lists_and_booleans() {
        let v = parse(
            &args("--cluster-init --tls-san a,b --tls-san=c --node-ip 10.0.0.1 --node-name x --node-name y"),
            true,
            |_| None,
        )
        .unwrap();
        assert!(v.is_set("cluster-init"));
        assert_eq!(v.list("tls-san"), ["a", "b", "c"]);
        assert_eq!(v.last("node-name"), Some("y"));
    }

    #[test]
    fn unknown_flags_are_rejected_with_the_k3s_message() {
        let error = parse(&args("--no-deploy traefik"), true, |_| None).unwrap_err();
        assert_eq!(error.to_string(), "flag provided but not defined: -no-deploy");
        let error = parse(&["--disable traefik".to_owned()], true, |_| None).unwrap_err();
        assert_eq!(error.to_string(), "flag provided but not defined: -disable traefik");
        let error = parse(&args("--cluster-init"), false, |_| None).unwrap_err();
        assert_eq!(error.to_string(), "flag provided but not defined: -cluster-init");
        let error = parse(&args("--multi-cluster-cidr"), true, |_| None).unwrap_err();
        assert_eq!(error.to_string(), "flag provided but not defined: -multi-cluster-cidr");
        let error = parse(&args("--disable-apiserver-lb"), true, |_| None).unwrap_err();
        assert_eq!(error.to_string(), "flag provided but not defined: -disable-apiserver-lb");
        let error = parse(&args("--token"), true, |_| None).unwrap_err();
        assert_eq!(error.to_string(), "flag needs an argument: -token");
    }

    #[test]
    fn an_agent_takes_its_own_flags() {
        let v = parse(&args("--bind-address 10.0.0.1 --disable-apiserver-lb"), false, |_| None).unwrap();
        assert_eq!((v.last("bind-address"), v.is_set("disable-apiserver-lb")), (Some("10.0.0.1"), true));
        assert!(is_switch("disable-apiserver-lb") && is_switch("cluster-init") && !is_switch("t"));
    }

    #[test]
    fn command_line_overrides_the_environment() {
        let env = |name: &str| (name == "K3S_TOKEN").then(|| "from-env".to_owned());
        assert_eq!(parse(&[], true, env).unwrap().last("token"), Some("from-env"));
        assert_eq!(parse(&args("-t x"), true, env).unwrap().last("token"), Some("x"));
    }

    #[test]
    fn flags_without_effect_are_named() {
        let v = parse(&args("--kube-proxy-arg a=b --disable traefik"), true, |_| None).unwrap();
        assert_eq!(v.without_effect(), ["kube-proxy-arg"]);
    }
}
