//! The ports of k3s and its embedded etcd.

/// The port of k3s's API. Nodes join by it, too, unless `supervisor-port` names another.
pub const API_PORT: u16 = 6443;

/// [`API_PORT`] as the value of a flag.
pub const API_PORT_TEXT: &str = "6443";

/// The port on which a server that joins asks embedded etcd to add it.
pub const ETCD_CLIENT_PORT: u16 = 2379;

/// The port on which the members of embedded etcd reach each other.
pub const ETCD_PEER_PORT: u16 = 2380;

/// The port of embedded etcd's health and metrics endpoints, on the loopback interface.
pub const ETCD_METRICS_PORT: u16 = 2381;

/// The port of every node's kubelet.
pub const KUBELET_PORT: u16 = 10250;

/// A port without a listener (discard, RFC 863): a refusal proves the path as well as a connection does.
pub const QUIET_PORT: u16 = 9;

/// The port of a machine's own SSH server.
pub const SSH_PORT: u16 = 22;
