//! Writes run folders as the harness would, without a VM.

use std::fs;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

/// A phase: its name, its node, its start time and duration in seconds, and its note.
type Phase = (&'static str, Option<&'static str>, f64, f64, &'static str);

const ONE: Option<&str> = Some("server-1");
const TWO: Option<&str> = Some("server-2");

/// The phases of a run in which two servers form a cluster.
const FORMED: [Phase; 19] = [
    ("preflight", None, 0.0, 0.4, "50037 MiB of disk; 2 vCPUs and 4096 MiB of memory claimed"),
    ("image", None, 0.4, 0.3, "debian-k3s ce376a1c11cb"),
    ("network", None, 0.7, 0.1, "2 switches, 1 link"),
    ("boot", ONE, 0.8, 12.6, "answers over SSH"),
    ("boot", TWO, 0.8, 12.7, "answers over SSH"),
    ("sanitize", ONE, 13.4, 2.6, "nothing to clean"),
    ("sanitize", TWO, 13.5, 2.5, "nothing to clean"),
    ("network", ONE, 13.4, 4.9, "bond0.200 192.168.200.1, bond0.100 192.168.100.1, bond0 active on eth1"),
    ("network", TWO, 13.5, 5.3, "bond0.200 192.168.200.2, bond0.100 192.168.100.2, bond0 active on eth1"),
    ("identify", ONE, 18.3, 0.1, "seed 2548073098b8fced, image ce376a1c11cbeb24"),
    ("identify", TWO, 18.8, 0.1, "seed 1c6637809dd3b2d5, image ce376a1c11cbeb24"),
    ("primary", ONE, 19.0, 16.5, "server-1 Ready (control-plane, etcd, master)"),
    ("settle", ONE, 35.5, 4.5, "idle for 3.28 s on server-1"),
    ("prewarm", TWO, 40.0, 0.1, "first tcp 12 ms, tls 25 ms; then tcp 18 ms, tls 33 ms"),
    ("join", TWO, 40.1, 7.5, "server-1 and server-2 Ready"),
    ("settle", TWO, 47.6, 10.5, "good for 10.1 s on server-1, server-2"),
    ("verify", None, 58.1, 0.3, "2 etcd members"),
    ("collect", None, 58.4, 0.0, "nothing failed"),
    ("teardown", None, 58.4, 0.1, "nothing is left"),
];

/// How a run failed.
#[derive(Clone, Copy)]
pub(crate) struct Failed {
    pub(crate) blame: &'static str,
    pub(crate) mode: Option<&'static str>,
    /// The phase that failed, on `server-2` if it runs there and otherwise on `server-1`.
    pub(crate) phase: &'static str,
    pub(crate) took_s: f64,
    pub(crate) note: &'static str,
}

/// A run.
pub(crate) struct Run {
    pub(crate) id: String,
    pub(crate) scenario: &'static str,
    pub(crate) started: Timestamp,
    pub(crate) commit: String,
    pub(crate) runner: &'static str,
    pub(crate) failed: Option<Failed>,
    /// The factor by which its phases are slowed down.
    pub(crate) slower: f64,
}

impl Run {
    pub(crate) fn new(id: impl Into<String>, scenario: &'static str, started: Timestamp) -> Self {
        let (id, commit) = (id.into(), "3f9a2c71d0".to_owned());
        Self { id, scenario, started, commit, runner: "ci-1", failed: None, slower: 1.0 }
    }

    /// Its phases, up to the one that failed.
    fn phases(&self) -> Vec<(Phase, &'static str)> {
        let mut phases: Vec<(Phase, &str)> = Vec::new();
        for phase in FORMED.into_iter() {
            let phase = (phase.0, phase.1, phase.2 * self.slower, phase.3 * self.slower, phase.4);
            let outcome = if phase.0 == "collect" { "skipped" } else { "ok" };
            let Some(failed) = self.failed.filter(|failed| {
                failed.phase == phase.0 && phase.1 != ONE || failed.phase == "primary" && phase.0 == "primary"
            }) else {
                phases.push((phase, outcome));
                continue;
            };
            phases.push(((phase.0, phase.1, phase.2, failed.took_s, failed.note), "failed"));
            let end = phase.2 + failed.took_s;
            phases.push((("collect", None, end, 2.4, "dmesg, addresses, bonds, units and sockets of 2 nodes"), "ok"));
            phases.push((("teardown", None, end + 2.4, 0.1, "nothing is left"), "ok"));
            break;
        }
        phases
    }

    fn elapsed_ms(&self) -> u64 {
        self.phases().last().map_or(0, |((_, _, from, took, _), _)| ms(from + took))
    }

    fn header(&self) -> Value {
        json!({
            "schema_version": 1, "run": self.id, "scenario": self.scenario, "k3s": "k3s v1.35.0+k3s1", "started": self.started,
            "command": ["harness", "run", self.scenario, "--k3s=file:./k3s"], "harness_version": env!("CARGO_PKG_VERSION"),
            "tested": {"kind": "scenario", "digest": self.scenario, "k3s_sha256": "5d1e7a"},
            "origin": {"sources": {"commit": self.commit, "branch": "main", "dirty": false}, "runner": {"name": self.runner, "kind": "2 cores"}},
        })
    }

    fn report(&self, verdict: Option<&Value>) -> Value {
        let phases = self.phases().into_iter().map(|((phase, node, _, took, note), outcome)| {
            json!({"phase": phase, "node": node, "outcome": outcome, "elapsed_ms": ms(took), "attempts": 1, "note": note})
        });
        let found = json!({"id": self.failed.and_then(|failed| failed.mode), "name": if self.failed.is_some() { "a failure" } else { "passed" }});
        let failure = self.failed.map(|failed| {
            json!({"phase": failed.phase, "node": "server-2", "chain": [format!("{} of server-2 failed", failed.phase), failed.note]})
        });
        json!({
            "schema_version": 1, "run": self.id, "passed": self.failed.is_none(), "blame": self.failed.map(|failed| failed.blame),
            "failure": failure, "verdict": verdict.unwrap_or(&found), "phases": phases.collect::<Vec<_>>(), "elapsed_ms": self.elapsed_ms(),
            "image": "ce376a1c11cbeb24", "slowdown": 1.4, "context": {"host": {"cores": 2, "accel": "kvm"}},
        })
    }

    /// Writes the files that the history's index reads.
    pub(crate) fn write(&self, state: &Path, verdict: Option<&Value>) -> std::path::PathBuf {
        let folder = state.join("runs").join(&self.id);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("run.json"), self.header().to_string()).unwrap();
        fs::write(folder.join("verdict.json"), self.report(verdict).to_string()).unwrap();
        folder
    }

    /// Writes all files that a report shows: also events, the host's figures, a plan and the logs of the nodes.
    pub(crate) fn write_all_files(&self, state: &Path, verdict: Option<&Value>, plan: &[u8], logs: &[(&str, String)]) {
        let folder = self.write(state, verdict);
        fs::write(folder.join("plan.json"), plan).unwrap();
        fs::write(folder.join("events.ndjson"), self.events()).unwrap();
        fs::write(folder.join("host.ndjson"), self.host()).unwrap();
        for (name, text) in logs {
            let file = folder.join("nodes").join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
    }

    fn events(&self) -> String {
        let mut events: Vec<(u64, Value)> = Vec::new();
        for ((phase, node, from, took, note), outcome) in self.phases() {
            events.push((ms(from), json!({"phase-started": {"phase": phase, "node": node, "deadline_ms": 120_000, "waits_for": "what it is for"}})));
            events.push((
                ms(from + took),
                json!({"phase-finished": {"phase": phase, "node": node, "outcome": outcome, "note": note}}),
            ));
        }
        for node in ["server-1", "server-2"] {
            events.push((ms(18.0), json!({"bond-active": {"node": node, "bond": "bond0", "leg": "eth1"}})));
        }
        if let Some(failed) = self.failed {
            let at = self.elapsed_ms() - 2600;
            events.push((at, json!({"fatal-sign": {"node": "server-2", "name": "fatal", "line": failed.note}})));
            events.push((at - 4000, json!({"unit-restarted": {"node": "server-2", "unit": "k3s-server.service", "restarts": 1, "detail": "exit status 2"}})));
        }
        events.sort_by_key(|(at, _)| *at);
        let line =
            |(at, event): &(u64, Value)| format!("{}\n", json!({"at": self.at(*at), "elapsed_ms": at, "event": event}));
        events.iter().map(line).collect()
    }

    /// The host's figures, once a second: busy while k3s starts, and short of CPU if the run fails.
    fn host(&self) -> String {
        let (mut ran, mut waited, mut disk) = ([0, 0], [0, 0], [60, 60]);
        let second = |second: u64| {
            let is_busy =
                |node: usize| (19..35).contains(&second) && node == 0 || (40..52).contains(&second) && node == 1;
            for node in [0, 1] {
                ran[node] += if is_busy(node) { 900 } else { 250 + (second * 37 % 90) };
                disk[node] += if is_busy(node) { 9 + second % 7 } else { second % 3 };
                waited[node] += if self.failed.is_some() && second > 45 { 600 } else { 40 };
            }
            let vms = [0, 1].map(|node| {
                json!({
                    "node": format!("server-{}", node + 1), "ran_ms": ran[node], "waited_ms": waited[node],
                    "memory_mib": (260 + ran[node] / 25).min(1500), "disk_mib": disk[node],
                })
            });
            let pressure = if self.failed.is_some() && second > 45 { 78.0 } else { 12.0 };
            format!("{}\n", json!({"at": self.at(second * 1000), "cpu_pressure_some_avg10": pressure, "vms": vms}))
        };
        (1..self.elapsed_ms() / 1000).map(second).collect()
    }

    fn at(&self, ms: u64) -> Timestamp {
        self.started + SignedDuration::from_millis(ms.try_into().unwrap())
    }
}

fn ms(seconds: f64) -> u64 {
    (seconds * 1000.0).round() as u64
}
