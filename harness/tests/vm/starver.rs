//! Runs scenarios while taking the CPU away from their guests. Also used by `benches/starved.rs`.

use std::fs;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvm::PidFd;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::lab::{Bench, Started};

/// The length of one cycle, in which a VM runs and is then stopped.
const PERIOD: Duration = Duration::from_millis(500);

/// Limits each VM to a share of one CPU, until this is dropped or the time is up.
///
/// Like a cgroup's `cpu.max`, this limits the CPU time that QEMU uses, not wall-clock time, of which a guest on a busy
/// host could use even less. Stopping and continuing the process needs no privileges and no cgroup.
struct Starver {
    vms: Vec<(Sender<()>, JoinHandle<()>)>,
}

impl Starver {
    fn begin(pids: &[i32], share: f64, at_most: Duration) -> Self {
        let until = Instant::now() + at_most;
        let vms = pids.iter().map(|&pid| {
            let pid = u32::try_from(pid).unwrap();
            let vm = PidFd::open(pid).unwrap().expect("the VM is gone");
            let (stop, stopped) = channel();
            (stop, std::thread::spawn(move || starve(pid, &vm, PERIOD.mul_f64(share), until, &stopped)))
        });
        Self { vms: vms.collect() }
    }
}

impl Drop for Starver {
    fn drop(&mut self) {
        for (stop, thread) in self.vms.drain(..) {
            drop(stop);
            // A failed thread has already printed why. The test continues with its own assertions.
            let _ = thread.join();
        }
    }
}

fn starve(pid: u32, vm: &PidFd, budget: Duration, until: Instant, stopped: &Receiver<()>) {
    while Instant::now() < until {
        let next = Instant::now() + PERIOD;
        let before = cpu_time(pid);
        if !vm.send(Signal::SIGCONT).unwrap() {
            return;
        }
        while cpu_time(pid).saturating_sub(before) < budget && Instant::now() < next {
            std::thread::sleep(Duration::from_millis(1));
        }
        vm.send(Signal::SIGSTOP).unwrap();
        if stopped.recv_timeout(next.saturating_duration_since(Instant::now())) != Err(RecvTimeoutError::Timeout) {
            break;
        }
    }
    vm.send(Signal::SIGCONT).unwrap();
}

/// The CPU time of a process's threads. A thread that has ended is not counted any more.
fn cpu_time(pid: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().filter_map(Result::ok);
    threads
        .filter_map(|thread| {
            let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            text.split(' ').next()?.parse().ok().map(Duration::from_nanos)
        })
        .sum()
}

/// The k3s these tests drive: the stand-in, or what `ci/real-k3s` names.
pub(crate) struct K3s {
    source: String,
    pub(crate) image: String,
    /// The share of one CPU that a guest is left with. The stand-in needs only a small part of what real k3s needs.
    share: f64,
    /// How long guests are starved. A lease is lost for good after the renew deadline, 10 s, and k3s needs CPU time to exit, too.
    starved_for: Duration,
}

impl K3s {
    pub(crate) fn wanted() -> Self {
        let image = || std::env::var("HARNESS_REAL_K3S_IMAGE").unwrap_or_else(|_| "debian-k3s".to_owned());
        match std::env::var("HARNESS_REAL_K3S") {
            Ok(source) => Self { source, image: image(), share: 0.1, starved_for: Duration::from_secs(60) },
            Err(_) => Self {
                source: "standin".to_owned(),
                image: "debian-k3s".to_owned(),
                share: 0.01,
                starved_for: Duration::from_secs(30),
            },
        }
    }

    /// Runs a scenario, and starves its VMs as soon as its first server is Ready. Guests are emulated even where KVM is usable,
    /// because the share is one of an emulated CPU.
    pub(crate) fn run_starved(&self, bench: &Bench, name: &str, servers: u32, more: &str) -> Ended {
        let nodes: String = (1..=servers).map(|n| format!("  - {{name: server-{n}, role: server}}\n")).collect();
        let text = format!(
            "name: {name}\ndescription: the host takes the CPU away\nprofile: simple\nsettle_ms: 5000\nnodes:\n{nodes}{more}"
        );
        bench.write(&format!("{name}.yaml"), &text);
        let scenario = format!("./{name}.yaml");
        let args = ["run", &scenario, "--k3s", &self.source, "--accel", "tcg", "--format", "json"];
        let mut run = Started::new(bench.harness(&args));
        run.wait_for("the first server", |event| event["phase-finished"]["phase"] == "primary");
        let starver = Starver::begin(&bench.pids_of("qemu-system-x86_64"), self.share, self.starved_for);
        let (code, events) = run.finish();
        drop(starver);
        let exits = events.iter().filter(|event| event["event"]["unit-restarted"].is_object()).count();
        let ended = Ended { code, exits, verdict: bench.verdict() };
        println!("{name}: exit code {:?}, k3s exited {exits} times, FM-1 named: {}", ended.code, ended.names_fm_1());
        ended
    }
}

/// The result of a run.
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    /// How often k3s has exited and was started again.
    pub(crate) exits: usize,
    pub(crate) verdict: Value,
}

impl Ended {
    /// Whether the verdict names FM-1, as the cause of the failure or as something that the run recovered from.
    pub(crate) fn names_fm_1(&self) -> bool {
        let verdict = &self.verdict["verdict"];
        verdict["id"] == "FM-1" || verdict["consequences"].to_string().contains("FM-1")
    }
}
