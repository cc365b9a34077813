//! The leases that k3s's components and kubelets hold.

/// The namespace of the components' leases.
pub const COMPONENTS_NAMESPACE: &str = "kube-system";

/// The namespace of the nodes' leases.
pub const NODES_NAMESPACE: &str = "kube-node-lease";

/// How often a kubelet renews its node's lease by default.
pub const RENEWAL_PERIOD: std::time::Duration = std::time::Duration::from_secs(10);

/// Leases whose loss makes k3s exit. Which of them a cluster has depends on its version, flags and datastore.
pub const VITAL_LEASES: [&str; 6] = [
    "kube-controller-manager",
    "kube-scheduler",
    "cloud-controller-manager",
    "k3s-cloud-controller-manager",
    "k3s",
    "k3s-etcd",
];

/// The variables that time the leases of k3s's own controllers, `k3s` and `k3s-etcd`, which have no flags. k3s reads them
/// from v1.30 on (`pkg/leader` of rancher/wrangler v3).
pub const LEASE_DURATION_VARIABLE: &str = "CATTLE_ELECTION_LEASE_DURATION";
/// See [`LEASE_DURATION_VARIABLE`].
pub const RENEW_DEADLINE_VARIABLE: &str = "CATTLE_ELECTION_RENEW_DEADLINE";
/// See [`LEASE_DURATION_VARIABLE`].
pub const RETRY_PERIOD_VARIABLE: &str = "CATTLE_ELECTION_RETRY_PERIOD";

/// The flags for those components of a server that elect a leader by a lease.
pub const LEADER_FLAGS: [&str; 3] =
    ["kube-controller-manager-arg", "kube-scheduler-arg", "kube-cloud-controller-manager-arg"];
