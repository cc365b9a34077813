//! The leases that k3s's components and kubelets hold.

/// The namespace of the components' leases.
pub const COMPONENTS_NAMESPACE: &str = "kube-system";

/// The namespace of the nodes' leases.
pub const NODES_NAMESPACE: &str = "kube-node-lease";

/// Leases whose loss makes k3s exit.
pub const VITAL_LEASES: [&str; 4] =
    ["kube-controller-manager", "kube-scheduler", "cloud-controller-manager", "k3s-cloud-controller-manager"];

/// The flags for those components of a server that elect a leader by a lease.
pub const LEADER_FLAGS: [&str; 3] =
    ["kube-controller-manager-arg", "kube-scheduler-arg", "kube-cloud-controller-manager-arg"];
