//! Settings that k3s accepts as flags, and that still keep a cluster from working.

/// Flags that must be the same on all servers (k3s documentation, "Critical Configuration Values").
pub const SAME_ON_SERVERS: [&str; 13] = [
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-network-policy",
    "egress-selector-mode",
    "embedded-registry",
    "flannel-backend",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "secrets-encryption",
    "service-cidr",
];

/// Which values of a flag are a problem.
enum Values {
    StartWith(&'static str),
    NotOneOf(&'static [&'static str]),
}
use Values::{NotOneOf, StartWith};

const PITFALLS: [(&str, Values, &str); 7] = [
    ("docker", StartWith("true"), "k3s then needs Docker on the node, which the shipped recipes do not have"),
    ("egress-selector-mode", NotOneOf(&["agent", "cluster", "disabled", "pod"]), "k3s has no such mode"),
    (
        "flannel-backend",
        NotOneOf(&["none", "vxlan", "host-gw", "wireguard-native", "wireguard", "ipsec"]),
        "k3s has no such backend",
    ),
    ("node-label", StartWith("node-role.kubernetes.io/"), "a kubelet may not set its own role, and exits"),
    ("node-label", StartWith("kubernetes.io/role="), "a kubelet may not set its own role, and exits"),
    ("secrets-encryption-provider", NotOneOf(&["aescbc", "secretbox"]), "k3s has no such provider"),
    ("write-kubeconfig-mode", StartWith("420"), "k3s reads an unquoted 0644 as this number; write \"0644\""),
];

/// Why this value of a flag is a problem, if it is known to be one.
#[must_use]
pub fn problem(flag: &str, value: &str) -> Option<String> {
    PITFALLS.iter().filter(|(name, ..)| *name == flag).find_map(|(_, values, why)| match values {
        StartWith(start) => value.split(',').any(|one| one.starts_with(start)).then(|| (*why).to_owned()),
        NotOneOf(all) => (!all.contains(&value)).then(|| format!("{why}, expected one of {}", all.join(", "))),
    })
}

/// The flag that names another folder for snapshots. k3s does not create it, and only needs it to save one.
pub const SNAPSHOTS_FLAG: &str = "etcd-snapshot-dir";

/// The flags that name a file or folder that k3s needs, each with the components' arguments that do. `""` stands for the flag's value.
const NAME_A_FILE: [(&str, &[&str]); 13] = [
    ("datastore-cafile", &[""]),
    ("datastore-certfile", &[""]),
    ("datastore-keyfile", &[""]),
    (SNAPSHOTS_FLAG, &[""]),
    ("flannel-cni-conf", &[""]),
    ("flannel-conf", &[""]),
    (
        "kube-apiserver-arg",
        &[
            "admission-control-config-file=",
            "audit-policy-file=",
            "audit-webhook-config-file=",
            "authentication-config=",
            "authentication-token-webhook-config-file=",
            "authorization-config=",
            "authorization-webhook-config-file=",
            "encryption-provider-config=",
            "oidc-ca-file=",
            "token-auth-file=",
            "tracing-config-file=",
        ],
    ),
    ("kube-proxy-arg", &["config="]),
    ("kube-scheduler-arg", &["config="]),
    ("kubelet-arg", &["config=", "image-credential-provider-config=", "resolv-conf="]),
    ("private-registry", &[""]),
    ("resolv-conf", &[""]),
    ("vpn-auth-file", &[""]),
];

/// The path that must exist for this value of a flag, and the key that names it.
#[must_use]
pub fn named_file<'a>(flag: &str, value: &'a str) -> Option<(String, &'a str)> {
    let (_, arguments) = NAME_A_FILE.iter().find(|(name, _)| *name == flag)?;
    let value = value.trim_start_matches('-');
    let (argument, path) = arguments.iter().find_map(|argument| Some((argument, value.strip_prefix(argument)?)))?;
    // k3s writes the files in these folders itself, and needs no registries.yaml in its default place.
    let is_own = ["/server/cred/", "/server/db/snapshots", "/server/tls/", "/k3s/agent/"]
        .iter()
        .any(|folder| path.contains(folder));
    let key = format!("{flag}: {argument}").trim_end_matches([':', ' ', '=']).to_owned();
    (path.starts_with('/') && !is_own && path != crate::paths::REGISTRIES_FILE).then_some((key, path))
}
