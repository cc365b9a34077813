//! Checks host resources other than cores and memory (open files, processes, inotify) and the host's clock. Reading the
//! values from `/proc` and `/sys` is separate from evaluating them, so that the evaluation can be tested with values
//! from other machines.

use std::fs;

use jiff::Timestamp;
use serde::Serialize;

/// Minimum open files for a lab of a few VMs: QEMU, the switches and this program's streams use a few hundred.
const OPEN_FILES_MIN: u64 = 512;
/// Minimum processes and threads for such a lab: each VM has a thread for every vCPU and a dozen for its disks.
const PROCESSES_MIN: u64 = 256;
/// The kernel's inotify defaults. A lower value means that it was changed on this machine.
const INOTIFY_INSTANCES_MIN: u64 = 128;
const INOTIFY_WATCHES_MIN: u64 = 8_192;
/// Plausible clock values, in seconds since 1970: from 2025-01-01, which predates this program, to 2100-01-01.
const PLAUSIBLE_CLOCK_S: std::ops::Range<i64> = 1_735_689_600..4_102_444_800;

/// The host's limits. A value is `None` if the kernel does not report it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct HostLimits {
    /// Files this process may have open.
    pub open_files: Option<u64>,
    /// Processes and threads this user may have.
    pub processes: Option<u64>,
    /// `fs.inotify.max_user_instances`.
    pub inotify_instances: Option<u64>,
    /// `fs.inotify.max_user_watches`.
    pub inotify_watches: Option<u64>,
    /// Whether the kernel has the memory controller of cgroups.
    pub memory_controller: Option<bool>,
    /// The time by this machine's clock, seconds since 1970.
    pub clock_s: i64,
    /// Whether systemd-timesyncd has set the clock; `None` if it is not running.
    pub clock_synchronised: Option<bool>,
}

/// A limit that is lower than a run may need, or a wrong clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The affected resource: [`LIMITS`], [`INOTIFY`] or [`CLOCK`].
    pub of: &'static str,
    /// What it means for a run.
    pub consequence: String,
    pub remedy: String,
}

impl HostLimits {
    /// Reads the limits of this machine and process.
    #[must_use]
    pub fn read() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let number = |path: &str| read(path).trim().parse().ok();
        let limits = read("/proc/self/limits");
        let synchronised = fs::metadata("/run/systemd/timesync").ok();
        Self {
            open_files: soft_limit(&limits, "Max open files"),
            processes: soft_limit(&limits, "Max processes"),
            inotify_instances: number("/proc/sys/fs/inotify/max_user_instances"),
            inotify_watches: number("/proc/sys/fs/inotify/max_user_watches"),
            memory_controller: memory_controller(&read("/sys/fs/cgroup/cgroup.controllers"), &read("/proc/cgroups")),
            clock_s: Timestamp::now().as_second(),
            clock_synchronised: synchronised.map(|_| fs::metadata("/run/systemd/timesync/synchronized").is_ok()),
        }
    }

    /// Whether the clock shows a plausible time.
    #[must_use]
    pub fn clock_is_sane(&self) -> bool {
        PLAUSIBLE_CLOCK_S.contains(&self.clock_s)
    }

    /// Lists the limits that are too low for a run, and clock problems. An unknown value is not a shortage.
    #[must_use]
    pub fn shortages(&self) -> Vec<Shortage> {
        let mut short = Vec::new();
        let mut check_minimum = |of: &'static str, have: Option<u64>, min: u64, what: &str, remedy: String| {
            if let Some(have) = have.filter(|have| *have < min) {
                short.push(Shortage { of, consequence: format!("{what} is {have}, but a run may need {min}"), remedy });
            }
        };
        let ulimit = |flag: &str, min: u64| {
            format!("run `ulimit -{flag} {min}`, or raise LimitNOFILE and TasksMax for the CI runner")
        };
        check_minimum(LIMITS, self.open_files, OPEN_FILES_MIN, "the open file limit", ulimit("n", 4_096));
        check_minimum(LIMITS, self.processes, PROCESSES_MIN, "the process limit", ulimit("u", 4_096));
        let sysctl = |name: &str, value: u64| format!("sudo sysctl -w fs.inotify.{name}={value}");
        let (instances, watches) = (INOTIFY_INSTANCES_MIN, INOTIFY_WATCHES_MIN);
        let remedy = sysctl("max_user_instances", 8_192);
        check_minimum(INOTIFY, self.inotify_instances, instances, "fs.inotify.max_user_instances", remedy);
        let remedy = sysctl("max_user_watches", 524_288);
        check_minimum(INOTIFY, self.inotify_watches, watches, "fs.inotify.max_user_watches", remedy);
        let remedy = || "set the clock with `sudo timedatectl set-ntp true` or `sudo date -s TIME`".to_owned();
        if !self.clock_is_sane() {
            let consequence =
                "guests would inherit the wrong time: certificates would be misdated and downloads would fail";
            short.push(Shortage { of: CLOCK, consequence: consequence.to_owned(), remedy: remedy() });
        } else if self.clock_synchronised == Some(false) {
            let consequence =
                "the clock is not synchronised yet; a time jump during a run can look like lost leases (FM-1)";
            short.push(Shortage { of: CLOCK, consequence: consequence.to_owned(), remedy: remedy() });
        }
        short
    }
}

/// A value of [`Shortage::of`].
pub const LIMITS: &str = "files and tasks";
/// A value of [`Shortage::of`].
pub const INOTIFY: &str = "inotify";
/// A value of [`Shortage::of`].
pub const CLOCK: &str = "clock";

/// Parses a soft limit from `/proc/self/limits`. "unlimited" becomes `u64::MAX`.
fn soft_limit(limits: &str, name: &str) -> Option<u64> {
    let rest = limits.lines().find_map(|line| line.strip_prefix(name))?;
    match rest.split_whitespace().next()? {
        "unlimited" => Some(u64::MAX),
        number => number.parse().ok(),
    }
}

/// Whether the memory controller is enabled: by cgroup v2's list of controllers or, without that, by the last column of
/// v1's table.
fn memory_controller(controllers: &str, cgroups: &str) -> Option<bool> {
    if !controllers.trim().is_empty() {
        return Some(controllers.split_whitespace().any(|name| name == "memory"));
    }
    let row = cgroups.lines().find(|line| line.split_whitespace().next() == Some("memory"))?;
    Some(row.split_whitespace().last() == Some("1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> HostLimits {
        HostLimits {
            open_files: Some(1_024),
            processes: Some(u64::MAX),
            inotify_instances: Some(128),
            inotify_watches: Some(65_536),
            memory_controller: Some(true),
            clock_s: 1_795_228_800,
            clock_synchronised: Some(true),
        }
    }

    fn short(change: fn(&mut HostLimits)) -> Vec<&'static str> {
        let mut limits = good();
        change(&mut limits);
        limits.shortages().iter().map(|shortage| shortage.of).collect()
    }

    #[test]
    fn each_shortage_is_reported_and_unknown_values_are_not() {
        assert_eq!(good().shortages(), []);
        assert_eq!(short(|limits| limits.open_files = Some(256)), [LIMITS]);
        assert_eq!(short(|limits| limits.processes = Some(100)), [LIMITS]);
        assert_eq!(short(|limits| limits.inotify_instances = Some(8)), [INOTIFY]);
        assert_eq!(short(|limits| limits.inotify_watches = Some(100)), [INOTIFY]);
        assert_eq!(short(|limits| limits.clock_s = 30), [CLOCK]);
        assert_eq!(short(|limits| limits.clock_synchronised = Some(false)), [CLOCK]);
        assert_eq!(HostLimits { clock_s: 1_795_228_800, ..HostLimits::default() }.shortages(), []);
    }

    #[test]
    fn reads_the_formats_of_proc_and_sys() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units     \n\
                      Max processes             unlimited            unlimited            processes \n\
                      Max open files            1024                 1048576              files     \n";
        assert_eq!(soft_limit(limits, "Max open files"), Some(1_024));
        assert_eq!(soft_limit(limits, "Max processes"), Some(u64::MAX));
        assert_eq!(soft_limit("", "Max processes"), None);
        let v1 = |enabled: u8| format!("#subsys_name\thierarchy\tnum_cgroups\tenabled\nmemory\t0\t39\t{enabled}\n");
        assert_eq!(memory_controller("cpuset cpu io memory pids\n", ""), Some(true));
        assert_eq!(memory_controller("cpuset cpu io pids\n", &v1(1)), Some(false));
        assert_eq!([memory_controller("", &v1(0)), memory_controller("", &v1(1))], [Some(false), Some(true)]);
        assert_eq!(memory_controller("", ""), None);
    }

    #[test]
    fn limits_of_this_machine_can_be_read() {
        let limits = HostLimits::read();
        assert!(limits.open_files.is_some() && limits.processes.is_some(), "{limits:?}");
    }
}
