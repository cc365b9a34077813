//! Samples the host while guests run: its CPU pressure, load and memory, and for each VM how long its vCPU threads ran
//! and waited for a CPU, and how much memory and disk traffic it takes.
//!
//! All figures are read from outside the guests, once a second. They help to assign blame: if etcd loses its quorum
//! while vCPU threads wait for a CPU, that is the environment's fault; on an idle host, this is less certain.

use std::collections::VecDeque;
use std::fs;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde::Serialize;
use verdict::VmFacts;

use record::RecordLog;
use record::run_clock;

/// Size limit of `host.ndjson`, which grows by one line of a few hundred bytes per second.
pub const HOST_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// The period over which a VM's load is averaged: long enough to show sustained work and not short peaks.
pub const BUSY_OVER: Duration = Duration::from_secs(3);
/// Maximum number of samples kept for the average.
const RECENT_MAX: usize = 16;

/// A VM's vCPU threads on the host.
#[derive(Debug, Clone)]
pub struct VcpuThreads {
    pub node: String,
    /// QEMU's process.
    pub pid: u32,
    /// Thread ids of its vCPUs (QMP `query-cpus-fast`, `thread-id`).
    pub threads: Vec<u64>,
    /// How long a `starve` fault has kept them from running.
    held_back: kvm::HeldBack,
}

impl VcpuThreads {
    /// Asks QEMU for a VM's vCPU threads.
    pub async fn of(vm: &kvm::Vm) -> Result<Self, kvm::Error> {
        let cpus = vm.execute("query-cpus-fast", serde_json::Value::Null).await?;
        let threads = cpus.as_array().into_iter().flatten().filter_map(|cpu| cpu["thread-id"].as_u64()).collect();
        Ok(Self { node: vm.name().to_owned(), pid: vm.pid(), threads, held_back: vm.held_back() })
    }

    /// How long all threads together have run; `None` if the kernel does not report it.
    #[must_use]
    pub fn ran(&self) -> Option<Duration> {
        cpu_time(self).map(|time| Duration::from_nanos(time.ran_ns))
    }

    /// How long each thread has been runnable but waiting for a CPU; zero if the kernel does not report it.
    pub(crate) fn waited(&self) -> Vec<Duration> {
        let waited = |thread: &u64| thread_time(self.pid, *thread).unwrap_or_default().waited_ns;
        self.threads.iter().map(|thread| Duration::from_nanos(waited(thread))).collect()
    }
}

/// Nanoseconds for which the vCPU threads of a VM ran, and for which they waited for a CPU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct CpuTime {
    ran_ns: u64,
    waited_ns: u64,
}

struct Watched {
    vm: VcpuThreads,
    since: Instant,
    first: CpuTime,
    last: CpuTime,
    /// The latest samples, the oldest first.
    recent: VecDeque<(Instant, CpuTime)>,
}

/// One line of `host.ndjson`.
#[derive(Debug, Serialize)]
struct Sample<'a> {
    at: Timestamp,
    cpu_pressure_some_avg10: Option<f64>,
    load_1m: f64,
    memory_available_mib: u64,
    vms: Vec<VmSample<'a>>,
}

#[derive(Debug, Serialize)]
struct VmSample<'a> {
    node: &'a str,
    ran_ms: u64,
    waited_ms: u64,
    /// Its resident memory on the host; `None` if that cannot be read.
    memory_mib: Option<u64>,
    /// Its total disk reads and writes so far; `None` if they cannot be read.
    disk_mib: Option<u64>,
}

/// The host's extremes over a run, and the figures of each VM.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct HostSummary {
    /// Highest `some avg10` of `/proc/pressure/cpu`, percent.
    pub cpu_pressure_some_avg10: Option<f64>,
    /// Highest 1-minute load.
    pub load_1m: Option<f64>,
    /// Lowest available memory.
    pub memory_available_mib: Option<u64>,
    pub vms: Vec<VmFacts>,
}

/// Samples the host. Memory use is bounded: one line per second goes to the file, and only the extremes stay in memory.
pub struct HostSampler {
    log: RecordLog,
    watched: Vec<Watched>,
    seen: HostSummary,
}

impl HostSampler {
    /// A sampler that writes its samples to `log`. It keeps the extremes even if the log cannot be written.
    #[must_use]
    pub fn new(log: RecordLog) -> Self {
        Self { log, watched: Vec::new(), seen: HostSummary::default() }
    }

    /// Watches a VM from now on.
    pub fn watch(&mut self, vm: VcpuThreads) {
        let first = cpu_time(&vm).unwrap_or_default();
        let since = Instant::now();
        self.watched.push(Watched { vm, since, first, last: first, recent: VecDeque::from([(since, first)]) });
    }

    pub fn sample(&mut self) {
        let host = kvm::host_facts();
        let seen = &mut self.seen;
        let higher = |old: Option<f64>, new: f64| Some(old.map_or(new, |old| old.max(new)));
        if let Some(pressure) = host.cpu_pressure_some_avg10 {
            seen.cpu_pressure_some_avg10 = higher(seen.cpu_pressure_some_avg10, pressure);
        }
        seen.load_1m = higher(seen.load_1m, host.load_1m);
        if host.memory_available_mib > 0 {
            let lowest =
                seen.memory_available_mib.map_or(host.memory_available_mib, |old| old.min(host.memory_available_mib));
            seen.memory_available_mib = Some(lowest);
        }
        for watched in &mut self.watched {
            // A QEMU that is gone keeps its last figures.
            if let Some(time) = cpu_time(&watched.vm) {
                watched.last = time;
                watched.recent.push_back((Instant::now(), time));
                while watched.recent.len() > RECENT_MAX {
                    watched.recent.pop_front();
                }
            }
        }
        let sample = Sample {
            at: run_clock::now(),
            cpu_pressure_some_avg10: host.cpu_pressure_some_avg10,
            load_1m: host.load_1m,
            memory_available_mib: host.memory_available_mib,
            vms: self
                .watched
                .iter()
                .map(|watched| VmSample {
                    node: &watched.vm.node,
                    ran_ms: (watched.last.ran_ns - watched.first.ran_ns.min(watched.last.ran_ns)) / 1_000_000,
                    waited_ms: (watched.last.waited_ns - watched.first.waited_ns.min(watched.last.waited_ns))
                        / 1_000_000,
                    memory_mib: memory_mib(watched.vm.pid),
                    disk_mib: disk_mib(watched.vm.pid),
                })
                .collect(),
        };
        match serde_json::to_string(&sample) {
            Ok(line) => self.log.line(line),
            Err(error) => tracing::warn!(%error, "failed to encode a host load sample"),
        }
    }

    /// How busy a VM was over the last [`BUSY_OVER`]: the share of its vCPUs' time in which they ran or were ready to
    /// run. `None` until the VM has been watched for that long, and for a VM that is not watched.
    #[must_use]
    pub fn busy(&self, node: &str) -> Option<f64> {
        self.watched.iter().find(|watched| watched.vm.node == node)?.busy(BUSY_OVER)
    }

    /// How long a VM's vCPUs have waited for a CPU of the host, on average. A `starve` fault does not count.
    #[must_use]
    pub fn cpu_wait(&self, node: &str) -> Option<Duration> {
        let waits = self.watched.iter().find(|watched| watched.vm.node == node)?.vm.waited();
        waits.iter().sum::<Duration>().checked_div(u32::try_from(waits.len()).ok()?)
    }

    /// The extremes and VM figures so far.
    #[must_use]
    pub fn seen(&self) -> HostSummary {
        let vms = self.watched.iter().map(Watched::facts).collect();
        HostSummary { vms, ..self.seen.clone() }
    }
}

impl Watched {
    #[expect(clippy::cast_precision_loss, reason = "nanoseconds of some seconds, and a few threads")]
    fn busy(&self, over: Duration) -> Option<f64> {
        let (now, last) = self.recent.back()?;
        let (then, first) = self.recent.iter().rev().find(|(at, _)| now.duration_since(*at) >= over)?;
        let wanted = |time: &CpuTime| time.ran_ns.saturating_add(time.waited_ns);
        let capacity_ns = now.duration_since(*then).as_nanos() as f64 * self.vm.threads.len() as f64;
        (capacity_ns > 0.0).then(|| wanted(last).saturating_sub(wanted(first)) as f64 / capacity_ns)
    }

    #[expect(clippy::cast_precision_loss, reason = "nanoseconds of a run are far below 2^52")]
    fn facts(&self) -> VmFacts {
        let ran = self.last.ran_ns.saturating_sub(self.first.ran_ns) as f64;
        let waited = self.last.waited_ns.saturating_sub(self.first.waited_ns) as f64;
        let elapsed = self.since.elapsed().as_nanos() as f64;
        VmFacts {
            name: self.vm.node.clone(),
            vcpus: u32::try_from(self.vm.threads.len()).unwrap_or(u32::MAX),
            cpu_wait_pct: (ran + waited > 0.0).then(|| 100.0 * waited / (ran + waited)),
            cpu_got_pct: (elapsed > 0.0).then(|| 100.0 * ran / elapsed),
        }
    }
}

/// The time of all vCPU threads of a VM together. They also wait while they are starved, which the kernel does not count.
fn cpu_time(vm: &VcpuThreads) -> Option<CpuTime> {
    let held_back_ns = u64::try_from(vm.held_back.total().as_nanos()).ok()?;
    vm.threads.iter().try_fold(CpuTime::default(), |sum, thread| {
        let time = thread_time(vm.pid, *thread)?;
        Some(CpuTime { ran_ns: sum.ran_ns + time.ran_ns, waited_ns: sum.waited_ns + time.waited_ns + held_back_ns })
    })
}

/// A thread's `schedstat`: time on the CPU, time on a run queue, in nanoseconds
/// (Documentation/scheduler/sched-stats.rst of the kernel).
fn thread_time(pid: u32, thread: u64) -> Option<CpuTime> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{thread}/schedstat")).ok()?;
    let mut fields = text.split_whitespace().map(|field| field.parse::<u64>().ok());
    Some(CpuTime { ran_ns: fields.next()??, waited_ns: fields.next()?? })
}

/// A process's resident memory (proc(5): the second field of `statm`, in pages).
fn memory_mib(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = text.split_whitespace().nth(1)?.parse().ok()?;
    let page_bytes = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok()??;
    Some(pages.saturating_mul(u64::try_from(page_bytes).ok()?) >> 20)
}

/// The total disk reads and writes caused by a process (proc(5): `io`, which only users who may trace the process can
/// read).
fn disk_mib(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let bytes = |field: &str| text.lines().find_map(|line| line.strip_prefix(field)?.trim().parse::<u64>().ok());
    Some(bytes("read_bytes:")?.saturating_add(bytes("write_bytes:")?) >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vcpus(node: &str, pid: u32, threads: Vec<u64>) -> VcpuThreads {
        VcpuThreads { node: node.to_owned(), pid, threads, held_back: kvm::HeldBack::default() }
    }
    use record::testing::{read, run_dir};

    #[tokio::test]
    async fn a_thread_that_runs_is_seen_to_run() {
        let state = tempfile::tempdir().unwrap();
        let record = run_dir(&state).await;
        let pid = std::process::id();
        let tid = u64::try_from(nix::unistd::gettid().as_raw()).unwrap();
        let mut sampler = HostSampler::new(record.json_log("host.ndjson", HOST_MAX_BYTES));
        sampler.watch(vcpus("server-1", pid, vec![tid]));
        let began = Instant::now();
        let mut n = 0_u64;
        while began.elapsed().as_millis() < 50 {
            n = std::hint::black_box(n + 1);
        }
        sampler.sample();
        let seen = sampler.seen();
        assert!(seen.load_1m.is_some() && seen.memory_available_mib.is_some());
        let vm = &seen.vms[0];
        assert!(vm.cpu_got_pct.unwrap() > 1.0, "{vm:?}");
        assert!((0.0..=100.0).contains(&vm.cpu_wait_pct.unwrap()), "{vm:?}");
        let line: serde_json::Value = serde_json::from_str(read(&record, "host.ndjson").await.trim()).unwrap();
        assert_eq!(line["vms"][0]["node"], "server-1");
        assert!(line["vms"][0]["memory_mib"].as_u64() > Some(0) && line["vms"][0]["disk_mib"].is_u64(), "{line}");
    }

    #[test]
    fn busy_counts_running_and_runnable_time() {
        let since = Instant::now();
        let vm = vcpus("n", 1, vec![1, 2]);
        let (first, last) = (CpuTime::default(), CpuTime::default());
        let mut watched = Watched { vm, since, first, last, recent: VecDeque::new() };
        assert_eq!(watched.busy(Duration::from_secs(5)), None);
        // Idle for ten seconds, then one of two threads runs half of the time and waits for the other half.
        for second in 0_u32..=15 {
            let busy_ms = 500 * u64::from(second.max(10) - 10);
            let time = CpuTime { ran_ns: busy_ms * 1_000_000, waited_ns: busy_ms * 1_000_000 };
            watched.recent.push_back((since + Duration::from_secs(u64::from(second)), time));
            let expected = (second >= 5).then(|| f64::from(second.max(10) - 10) / 10.0);
            assert_eq!(watched.busy(Duration::from_secs(5)), expected, "after {second} s");
        }
    }

    #[tokio::test]
    async fn a_vm_that_is_gone_keeps_its_figures() {
        let state = tempfile::tempdir().unwrap();
        let record = run_dir(&state).await;
        let mut sampler = HostSampler::new(record.json_log("host.ndjson", HOST_MAX_BYTES));
        // A thread that spins until it is told to stop stands in for a vCPU.
        let (id_sender, id_receiver) = std::sync::mpsc::channel();
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let vcpu = std::thread::spawn(move || {
            id_sender.send(nix::unistd::gettid().as_raw()).unwrap();
            while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {}
        });
        let thread = u64::try_from(id_receiver.recv().unwrap()).unwrap();
        sampler.watch(vcpus("n", std::process::id(), vec![thread]));
        while sampler.seen().vms[0].cpu_wait_pct.is_none() {
            sampler.sample();
        }
        drop(end);
        vcpu.join().unwrap();
        while fs::exists(format!("/proc/self/task/{thread}")).unwrap() {
            std::thread::yield_now();
        }
        sampler.sample();
        assert!(sampler.seen().vms[0].cpu_wait_pct.is_some(), "{:?}", sampler.seen());
    }
}
