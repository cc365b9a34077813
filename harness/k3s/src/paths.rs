//! The files and folders of k3s in a guest.

/// The k3s binary.
pub const BINARY: &str = "/usr/local/bin/k3s";

/// k3s's default data directory.
pub const DATA_DIR: &str = "/var/lib/rancher/k3s";

/// A server's part of [`DATA_DIR`], with a trailing slash.
pub const SERVER_DIR: &str = "/var/lib/rancher/k3s/server/";

/// Where k3s looks for images to import before it asks a registry (k3s documentation, "Air-Gap Install").
pub const IMAGES_DIR: &str = "/var/lib/rancher/k3s/agent/images";

/// The log of the containerd that k3s runs.
pub const CONTAINERD_LOG: &str = "/var/lib/rancher/k3s/agent/containerd/containerd.log";

/// The folder of the node's password, with a trailing slash.
pub const NODE_DIR: &str = "/etc/rancher/node/";

/// The password that a node registers when it joins. k3s creates a new one if the file is missing.
pub const NODE_PASSWORD: &str = "/etc/rancher/node/password";

/// Where k3s writes the join token.
pub const TOKEN: &str = "/var/lib/rancher/k3s/server/token";

/// Where k3s writes the administrator's kubeconfig.
pub const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";

/// The folder of k3s's configuration.
pub const CONFIG_DIR: &str = "/etc/rancher/k3s";

/// The configuration file that k3s reads by default. The files `config.yaml.d/*.yaml` override it.
pub const CONFIG: &str = "/etc/rancher/k3s/config.yaml";

/// The drop-in with a scenario's `k3s_config`. k3s reads drop-ins in the order of their names, so this one comes last.
pub const DROP_IN: &str = "/etc/rancher/k3s/config.yaml.d/~harness.yaml";

/// Whether k3s reads `path` as the configuration file `config`, or as one of its drop-ins.
#[must_use]
pub fn is_config(path: &str, config: &str) -> bool {
    let name = path.strip_prefix(config).and_then(|rest| rest.strip_prefix(".d/")).unwrap_or_default();
    let is_yaml = [".yaml", ".yml"].iter().any(|end| name.to_ascii_lowercase().ends_with(end));
    path == config || (is_yaml && !name.contains('/'))
}

/// The folder whose manifests k3s deploys, with a trailing slash.
pub const MANIFESTS: &str = "/var/lib/rancher/k3s/server/manifests/";

/// Where k3s reads its mirrors, unless `--private-registry` names another file.
pub const REGISTRIES_FILE: &str = "/etc/rancher/k3s/registries.yaml";

/// k3s's default snapshot folder.
pub const SNAPSHOTS: &str = "/var/lib/rancher/k3s/server/db/snapshots";

/// The folder of embedded etcd's certificates.
pub const ETCD_TLS_DIR: &str = "/var/lib/rancher/k3s/server/tls/etcd";

/// The authority, certificate and key of etcd's peers, in [`ETCD_TLS_DIR`].
pub const ETCD_PEER_CERTIFICATES: [&str; 3] = ["peer-ca.crt", "peer-server-client.crt", "peer-server-client.key"];

/// The files that bind a node to a cluster: k3s's state in its data folder, and the node's identity. They are shell
/// patterns; `tls-<time>` has the copies of keys that k3s makes when it rotates certificates or resets the cluster.
pub const STATE: [&str; 10] = [
    "/var/lib/rancher/k3s/server/db",
    "/var/lib/rancher/k3s/server/tls",
    "/var/lib/rancher/k3s/server/tls-[0-9]*",
    "/var/lib/rancher/k3s/server/cred",
    "/var/lib/rancher/k3s/server/token",
    "/var/lib/rancher/k3s/server/node-token",
    "/var/lib/rancher/k3s/agent/client-*",
    "/var/lib/rancher/k3s/agent/serving-kubelet.*",
    "/var/lib/rancher/k3s/agent/tls-[0-9]*",
    NODE_PASSWORD,
];

/// The fixed paths of [`STATE`] below [`SERVER_DIR`], as prefixes of relative paths.
pub const SERVER_STATE: [&str; 5] = ["db/", "tls/", "cred/", "token", "node-token"];
