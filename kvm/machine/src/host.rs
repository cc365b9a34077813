//! The resources of a host.

use serde::{Deserialize, Serialize};

/// What the host has and how busy it is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HostFacts {
    /// Cores this process may run on (cgroup quota and affinity included).
    pub cores: u32,
    /// Total memory, or the lowest limit of this process's control groups; 0 if missing from `/proc/meminfo`.
    pub memory_total_mib: u64,
    /// Memory available without swapping, within the limits of the control groups; 0 if missing from `/proc/meminfo`.
    pub memory_available_mib: u64,
    /// Memory available on the whole host, ignoring the limits of control groups; 0 if unknown.
    #[serde(default)]
    pub machine_available_mib: u64,
    /// Load average over one minute; 0 if `/proc/loadavg` cannot be read.
    pub load_1m: f64,
    /// Share of the last 10 s in which some task waited for a CPU, in percent (`/proc/pressure/cpu`); `None` if the
    /// kernel does not measure it.
    pub cpu_pressure_some_avg10: Option<f64>,
}
