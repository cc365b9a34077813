//! Runs and run folders for tests.

use std::fs;

use camino::{Utf8Path, Utf8PathBuf};
use serde_json::{Value, json};

use crate::store::rows;
use crate::{IndexedRun, Store, read_run};

/// A temporary state folder.
pub(crate) struct State(tempfile::TempDir);

impl State {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self) -> &Utf8Path {
        Utf8Path::from_path(self.0.path()).unwrap()
    }

    pub(crate) fn runs(&self) -> Utf8PathBuf {
        self.path().join("runs")
    }

    /// Creates a run folder as the harness would write it.
    pub(crate) fn add(&self, record: &Record) -> Utf8PathBuf {
        record.write(&self.runs())
    }

    /// Opens this folder's index and inserts these runs, without creating folders for them.
    pub(crate) fn index(&self, runs: &[IndexedRun]) -> Store {
        let mut store = Store::open(self.path()).unwrap().0;
        store.write(|tx| runs.iter().try_for_each(|run| rows::put(tx, run))).unwrap();
        store
    }
}

/// The documents of a run, for tests to modify.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) header: Value,
    pub(crate) verdict: Option<Value>,
}

impl Record {
    /// A run of `smoke` at a minute of a day in December.
    pub(crate) fn new(minute: u32) -> Self {
        let (hour, minute) = (minute / 60 % 24, minute % 60);
        let id = format!("20261217T{hour:02}{minute:02}00Z-smoke-l{hour:02}{minute:02}");
        let header = json!({
            "schema_version": 1, "run": id, "lab": "l", "scenario": "smoke", "k3s": "stand-in (NOT real k3s)",
            "started": format!("2026-12-17T{hour:02}:{minute:02}:00Z"), "command": ["harness", "run", "smoke"],
            "harness_version": "0.1.0", "pid": 7,
            "tested": {"kind": "scenario", "digest": "d1", "k3s_sha256": "k1"},
            "origin": {"sources": {"commit": "c1", "branch": "main", "dirty": false}, "runner": {"name": "r", "kind": "4 cores"}},
        });
        Self { header, verdict: None }.passed()
    }

    pub(crate) fn id(&self) -> &str {
        self.header["run"].as_str().unwrap()
    }

    pub(crate) fn passed(mut self) -> Self {
        let phases = json!([
            {"phase": "boot", "node": "server-1", "outcome": "ok", "elapsed_ms": 12_600, "attempts": 1, "note": "answers"},
            {"phase": "verify", "node": null, "outcome": "ok", "elapsed_ms": 240, "attempts": 1, "note": "1 node"},
        ]);
        self.verdict = Some(json!({
            "schema_version": 1, "run": self.id(), "scenario": "smoke", "k3s": "k", "passed": true, "failure_expected": false,
            "exit_code": 0, "blame": null, "failure": null, "verdict": {"schema_version": 2, "outcome": "passed", "name": "passed"},
            "context": {"health": "passed", "host": {"cores": 2, "accel": "tcg", "load_1m": 3.5}}, "phases": phases,
            "elapsed_ms": 60_000, "image": "i1", "slowdown": 5.0, "run_dir": "/elsewhere",
        }));
        self
    }

    pub(crate) fn failed(self, blame: &str, mode: Option<&str>) -> Self {
        let failure = json!({"blame": blame, "phase": "join", "node": "server-2", "chain": ["join of server-2 took too long", "no answer"]});
        let evidence = json!([{"sign": "s", "says": "etcd lost its leader", "node": "server-2", "source": "etcd",
            "origin": "journal", "line": null, "at": null, "text": "lost leader", "count": 1}]);
        let mut run = self.passed();
        let report = run.verdict.as_mut().unwrap();
        report["passed"] = false.into();
        report["blame"] = blame.into();
        report["failure"] = failure;
        report["verdict"] = json!({"outcome": "failed", "id": mode, "name": "etcd loses quorum", "node": "server-2",
            "evidence": evidence, "contributing": [{"id": "FM-5", "text": "8 vCPUs on 2 cores", "ratio": 4.0}]});
        run
    }

    pub(crate) fn unfinished(mut self) -> Self {
        self.verdict = None;
        self
    }

    /// Sets a field of `run.json` by its path.
    pub(crate) fn with(mut self, path: &str, value: impl Into<Value>) -> Self {
        *self.header.pointer_mut(path).unwrap() = value.into();
        self
    }

    pub(crate) fn write(&self, runs: &Utf8Path) -> Utf8PathBuf {
        let folder = runs.join(self.id());
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("run.json"), self.header.to_string()).unwrap();
        if let Some(verdict) = &self.verdict {
            fs::write(folder.join("verdict.json"), verdict.to_string()).unwrap();
        }
        folder
    }

    /// The run as it would be read from its folder.
    pub(crate) fn run(&self) -> IndexedRun {
        let elsewhere = State::new();
        read_run(&elsewhere.add(self)).unwrap()
    }
}
