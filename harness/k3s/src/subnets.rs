//! The address ranges of pods and services.

/// Pod addresses of every cluster, k3s's default.
pub const POD_CIDR: &str = "10.42.0.0/16";

/// IPv6 addresses of pods.
pub const POD_CIDR_V6: &str = "fd00:42::/56";

/// Service addresses of every cluster, k3s's default.
pub const SERVICE_CIDR: &str = "10.43.0.0/16";

/// IPv6 addresses of services.
pub const SERVICE_CIDR_V6: &str = "fd00:43::/112";

/// The flags for the ranges of pods and of services, and for the address in the latter that the cluster's DNS has.
pub const RANGE_FLAGS: [&str; 3] = ["cluster-cidr", "service-cidr", "cluster-dns"];
