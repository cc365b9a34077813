//! Settings that k3s accepts as flags, and that still keep a cluster from working.

/// Flags that must be the same on all servers, with their defaults: `CriticalControlArgs` of k3s. It also has whether
/// `servicelb` is disabled.
pub const SAME_ON_SERVERS: [(&str, &str); 15] = [
    ("cluster-cidr", crate::subnets::POD_CIDR),
    // The default is the tenth address of each range of services.
    ("cluster-dns", ""),
    ("cluster-domain", "cluster.local"),
    ("disable-cloud-controller", "false"),
    ("disable-helm-controller", "false"),
    ("disable-network-policy", "false"),
    ("egress-selector-mode", "agent"),
    ("embedded-registry", "false"),
    ("flannel-backend", "vxlan"),
    ("flannel-external-ip", "false"),
    ("flannel-ipv6-masq", "false"),
    ("secrets-encryption", "false"),
    ("secrets-encryption-provider", "aescbc"),
    ("service-cidr", crate::subnets::SERVICE_CIDR),
    ("supervisor-metrics", "false"),
];

/// For a value with which newer releases exit: the last minor version that has it, and a message.
#[must_use]
pub fn removed_value(flag: &str, value: &str) -> Option<(u32, String)> {
    let last = match (flag, value) {
        ("flannel-backend", "wireguard") => 25,
        ("flannel-backend", "ipsec") => 26,
        _ => return None,
    };
    Some((last, format!("`{flag}: {value}` was removed in k3s v1.{}; use `wireguard-native`", last + 1)))
}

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

/// The flags whose file or folder k3s can start without.
pub const NEEDED_LATER: [&str; 3] = [SNAPSHOTS_FLAG, "etcd-s3-endpoint-ca", "image-credential-provider-config"];

/// The flags that name a file or folder that k3s needs, each with the components' arguments that do. `""` stands for the flag's value.
const NAME_A_FILE: [(&str, &[&str]); 15] = [
    ("datastore-cafile", &[""]),
    ("datastore-certfile", &[""]),
    ("datastore-keyfile", &[""]),
    ("etcd-s3-endpoint-ca", &[""]),
    (SNAPSHOTS_FLAG, &[""]),
    ("flannel-cni-conf", &[""]),
    ("flannel-conf", &[""]),
    ("image-credential-provider-config", &[""]),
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
