//! Runs scenarios while taking the CPU away from their guests.

use std::sync::mpsc::channel;
use std::time::Duration;

use kvm::Starver;
use serde_json::Value;

use crate::lab::{Bench, Started};

/// The stand-in, or the k3s that `HARNESS_REAL_K3S` names.
pub(crate) struct K3s {
    pub(crate) source: String,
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
            "name: {name}\ndescription: the host takes the CPU away\nprofile: simple\ndebian_defaults: false\nsettle_ms: 5000\nnodes:\n{nodes}{more}"
        );
        bench.write(&format!("{name}.yaml"), &text);
        let scenario = format!("./{name}.yaml");
        let args = ["run", &scenario, "--k3s", &self.source, "--accel", "tcg", "--format", "json"];
        let mut run = Started::new(bench.harness(&args));
        run.wait_for("the first server", |event| event["phase-finished"]["phase"] == "primary");
        let starve = |pid: i32| Starver::of_process(pid.cast_unsigned(), self.share).unwrap();
        let starvers: Vec<Starver> = bench.pids_of("qemu-system-x86_64").into_iter().map(starve).collect();
        let ((running, ended), starved_for) = (channel::<()>(), self.starved_for);
        let starving = std::thread::spawn(move || {
            let _ = ended.recv_timeout(starved_for);
            drop(starvers);
        });
        let (code, events) = run.finish();
        drop(running);
        starving.join().unwrap();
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
