//! The host resources available to this process: cores, memory, load, CPU pressure. Read once, from `/proc` and the
//! control groups.

use std::fs;
use std::thread;

use machine::HostFacts;

use crate::cgroup;

/// Reads the host's facts. A fact that cannot be read is 0 or `None` and no error, since nothing in this crate depends on it.
#[must_use]
pub fn host_facts() -> HostFacts {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let meminfo = read("/proc/meminfo");
    let limit = cgroup::memory_limit(read);
    let machine_available_mib = meminfo_mib(&meminfo, "MemAvailable:");
    HostFacts {
        cores: thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(u32::MAX)),
        memory_total_mib: within(meminfo_mib(&meminfo, "MemTotal:"), limit.map(|limit| limit.total_mib)),
        memory_available_mib: within(machine_available_mib, limit.map(|limit| limit.available_mib)),
        machine_available_mib,
        load_1m: load_1m(&read("/proc/loadavg")),
        cpu_pressure_some_avg10: pressure_some_avg10(&read("/proc/pressure/cpu")),
    }
}

/// Confines this thread, and the threads and processes that it starts, to at most `cores` of the cores it may use now.
///
/// # Errors
/// Fails if the kernel refuses to tell or to set the thread's affinity.
pub fn limit_cores(cores: usize) -> nix::Result<()> {
    use nix::sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

    let this = nix::unistd::Pid::from_raw(0);
    let (allowed, mut few) = (sched_getaffinity(this)?, CpuSet::new());
    // Begin with the core that the scheduler has chosen, so that concurrent runs do not all get the first one.
    let current = sched_getcpu()?;
    let all = (current..CpuSet::count()).chain(0..current);
    for core in all.filter(|&core| allowed.is_set(core) == Ok(true)).take(cores) {
        few.set(core)?;
    }
    sched_setaffinity(this, &few)
}

/// Prefixes of the CPU flags by which programs and kernels select code paths. The other flags depend on the host's
/// kernel and its boot options, and most guests get none of them.
const SEEN_BY_GUESTS: [&str; 38] = [
    "abm",
    "adx",
    "aes",
    "amx",
    "avx",
    "bmi",
    "clflushopt",
    "clwb",
    "cx16",
    "erms",
    "f16c",
    "fma",
    "fsgsbase",
    "fsrm",
    "gfni",
    "invpcid",
    "la57",
    "lahf_lm",
    "movbe",
    "movdir",
    "pcid",
    "pclmul",
    "pku",
    "popcnt",
    "rdpid",
    "rdrand",
    "rdseed",
    "rdtscp",
    "rtm",
    "sha",
    "smap",
    "smep",
    "sse",
    "ssse3",
    "umip",
    "vaes",
    "vpclmul",
    "xsave",
];

/// The host's CPU, as those lines of `/proc/cpuinfo` that matter to a guest under KVM.
#[must_use]
pub fn cpu() -> String {
    cpu_of(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default())
}

/// As [`cpu`], from text in the format of `/proc/cpuinfo`. Also accepts its own output.
#[must_use]
pub fn cpu_of(cpuinfo: &str) -> String {
    const OF_AMD64: [&str; 6] = ["vendor_id", "cpu family", "model", "model name", "stepping", "flags"];
    const OF_ARM64: [&str; 5] = ["Features", "CPU implementer", "CPU variant", "CPU part", "CPU revision"];
    let first = cpuinfo.lines().take_while(|line| !line.is_empty());
    let seen = first.filter(|line| {
        line.split('\t').next().is_some_and(|name| OF_AMD64.contains(&name) || OF_ARM64.contains(&name))
    });
    let shortened = seen.map(|line| match line.split_once(':') {
        Some((name, flags)) if name.starts_with("flags") => {
            let mut guest_flags: Vec<&str> = flags
                .split_whitespace()
                .filter(|flag| SEEN_BY_GUESTS.iter().any(|prefix| flag.starts_with(prefix)))
                .collect();
            guest_flags.sort_unstable();
            format!("{name}: {}", guest_flags.join(" "))
        }
        _ => line.to_owned(),
    });
    shortened.collect::<Vec<_>>().join("\n")
}

fn meminfo_mib(meminfo: &str, key: &str) -> u64 {
    meminfo
        .lines()
        .find_map(|line| line.strip_prefix(key))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|kib| kib.parse::<u64>().ok())
        .map_or(0, |kib| kib / 1024)
}

/// The smaller of the host's figure and a limit. 0 means unknown, so an exhausted limit yields 1.
fn within(machine_mib: u64, limit_mib: Option<u64>) -> u64 {
    limit_mib.map_or(machine_mib, |limit_mib| machine_mib.min(limit_mib.max(1)))
}

fn load_1m(loadavg: &str) -> f64 {
    loadavg.split_whitespace().next().and_then(|load| load.parse().ok()).unwrap_or(0.0)
}

fn pressure_some_avg10(pressure: &str) -> Option<f64> {
    let some = pressure.lines().find_map(|line| line.strip_prefix("some "))?;
    some.split_whitespace().find_map(|field| field.strip_prefix("avg10="))?.parse().ok()
}

/// Whether the text of `/proc/cpuinfo` lists this flag.
pub(crate) fn has_cpu_flag(cpuinfo: &str, flag: &str) -> bool {
    let flags = cpuinfo.lines().find(|line| line.starts_with("flags")).unwrap_or_default();
    flags.split_whitespace().any(|listed| listed == flag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_formats_of_proc() {
        let meminfo = "MemTotal:       24576000 kB\nMemFree:  1 kB\nMemAvailable:   12288000 kB\n";
        assert_eq!(meminfo_mib(meminfo, "MemTotal:"), 24_000);
        assert_eq!(meminfo_mib(meminfo, "MemAvailable:"), 12_000);
        assert_eq!(meminfo_mib("", "MemTotal:"), 0);
        assert!((load_1m("1.25 0.50 0.10 1/100 4242\n") - 1.25).abs() < 1e-9);
        let psi = "some avg10=12.50 avg60=1.00 avg300=0.10 total=1\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
        assert_eq!(pressure_some_avg10(psi), Some(12.5));
        assert_eq!(pressure_some_avg10(""), None);
    }

    #[test]
    fn limit_applies_only_below_the_host_memory() {
        assert_eq!(
            [within(24_000, None), within(24_000, Some(8_000)), within(24_000, Some(1 << 43))],
            [24_000, 8_000, 24_000]
        );
        assert_eq!((within(24_000, Some(0)), within(0, Some(8_000))), (1, 0), "0 is an unknown figure");
    }

    #[test]
    fn cpu_description_keeps_only_stable_fields() {
        let one =
            "processor\t: 0\nmodel\t\t: 85\nmodel name\t: Xeon\ncpu MHz\t\t: 2000.1\nflags\t\t: fpu sse2 pti aes\n\n";
        let description = cpu_of(&one.repeat(2));
        assert_eq!(description, "model\t\t: 85\nmodel name\t: Xeon\nflags\t\t: aes sse2");
        assert_eq!(cpu_of(&description), description);
        assert_ne!(cpu(), "");
        let arm64 = "processor\t: 0\nBogoMIPS\t: 108.00\nFeatures\t: fp asimd\nCPU part\t: 0xd0b\n\n";
        assert_eq!(cpu_of(arm64), "Features\t: fp asimd\nCPU part\t: 0xd0b");
    }

    #[test]
    fn host_memory_is_detected() {
        let facts = host_facts();
        assert!(facts.memory_total_mib >= facts.memory_available_mib && facts.memory_available_mib > 0);
    }
}
