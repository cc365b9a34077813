//! The labels and annotations of nodes.

/// The prefix of role labels.
pub const ROLE_PREFIX: &str = "node-role.kubernetes.io/";

/// The role of a server that runs the API server.
pub const CONTROL_PLANE_ROLE: &str = "control-plane";

/// The role of a server that is a member of embedded etcd.
pub const ETCD_ROLE: &str = "etcd";

/// The annotation that makes k3s remove a server from etcd.
pub const LEAVE_ETCD: &str = "etcd.k3s.cattle.io/remove";
