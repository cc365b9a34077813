//! Synthetic runs.

use serde_json::{Value, json};
use support::text::redact::Redactor;

use crate::documents::Documents;
use crate::run::ReportedRun;

/// Hostile guest output: markup, escape sequences and CI commands.
pub(crate) const HOSTILE: &str = "</pre><script>alert(1)</script> ]]> <![CDATA[ | a | `b` ```\n::set-output name=x::y\n  ::error::z\n##[add-path]/x ##vso[task.setvariable] ${{ secrets.X }} @someone #1 \x1b[31mred\x1b[0m \u{202e}txt.exe &amp; [l](http://x.example) ![i](http://x.example/i.png) $a$ <img src=http://x.example onerror=alert(1)>\"' onload=x";

/// The documents of a run, for tests to modify.
pub(crate) struct Record {
    pub(crate) header: Value,
    pub(crate) verdict: Option<Value>,
}

impl Record {
    /// A run of `smoke` that passed, begun at this minute.
    pub(crate) fn passed(minute: u32) -> Self {
        let id = format!("20261217T20{minute:02}00Z-smoke-aaaa{minute:02}");
        Self {
            header: json!({
                "schema_version": 1, "run": id, "scenario": "smoke", "k3s": "stand-in (NOT real k3s)",
                "started": format!("2026-12-17T20:{minute:02}:00Z"),
                "command": ["harness", "run", "smoke"], "harness_version": "0.1.0",
            }),
            verdict: Some(json!({
                "run": id, "passed": true, "elapsed_ms": 42_000, "caveats": ["k3s's time-outs × 6"],
                "verdict": { "name": "passed", "confidence": "high" },
                "phases": [
                    { "phase": "boot", "node": null, "outcome": "ok", "elapsed_ms": 100, "attempts": 1, "note": "1 machine" },
                    { "phase": "boot", "node": null, "outcome": "ok", "elapsed_ms": 50, "attempts": 1, "note": "started" },
                    { "phase": "primary", "node": "server-1", "outcome": "ok", "elapsed_ms": 30_000, "attempts": 2, "note": "Ready" },
                    { "phase": "collect", "node": null, "outcome": "skipped", "elapsed_ms": 0, "attempts": 1, "note": "nothing failed" },
                ],
            })),
        }
    }

    /// A failed run, with a guest's line as evidence.
    pub(crate) fn failed(minute: u32, blame: &str, line: &str) -> Self {
        let mut record = Self::passed(minute);
        if let Some(verdict) = &mut record.verdict {
            verdict["passed"] = false.into();
            verdict["blame"] = blame.into();
            verdict["failure"] =
                json!({ "phase": "primary", "node": "server-1", "chain": ["primary of server-1 took too long", line] });
            verdict["verdict"] = json!({
                "id": "FM-1", "name": "quorum lost", "summary": "A member could not reach the others.", "node": "server-1",
                "confidence": "high", "reason": "two signs", "remedy": ["look at the network"],
                "contributing": [{ "text": "the vCPU threads waited for 48 % of their time" }],
                "evidence": [{ "says": "etcd lost its leader", "node": "server-1", "origin": "journal", "text": line,
                    "at": format!("2026-12-17T20:{minute:02}:30Z"), "count": 1 }],
            });
            verdict["phases"][2]["outcome"] = "failed".into();
            verdict["phases"][2]["note"] = line.into();
        }
        record
    }

    /// A run in which step 2 failed with the product to blame, on a node where FM-1 was seen. Other steps failed too.
    pub(crate) fn of_step(minute: u32) -> Self {
        let mut record = Self::failed(minute, "product", "raft: lost leader 8e9e");
        let step = |name: &str, node: Option<&str>, note: &str| json!({ "phase": "steps", "step": name, "node": node, "outcome": "failed", "elapsed_ms": 5, "attempts": 1, "note": note });
        let mut pytest = step("2 pytest", None, "it exited 1");
        pytest["tests"] = json!([
            { "name": "test_a good", "outcome": "ok", "elapsed_ms": 1 },
            { "name": "test_a later", "outcome": "skipped", "elapsed_ms": 0 },
            { "name": "test_a bad", "outcome": "failed", "elapsed_ms": 1, "message": "1 == 2" },
        ]);
        if let Some(verdict) = &mut record.verdict {
            verdict["phases"] = json!([
                pytest,
                step("3 logs", Some("server-1"), "no log of one"),
                step("3 logs", Some("agent-1"), "no log of two"),
            ]);
            verdict["failure"] =
                json!({ "phase": "steps", "step": "2 pytest", "node": "server-1", "chain": ["it exited 1"] });
        }
        record
    }

    /// Marks the failure as quarantined.
    pub(crate) fn quarantined(mut self) -> Self {
        if let Some(verdict) = &mut self.verdict {
            verdict["quarantined"] = json!({
                "until": "2027-01-15", "owner": "anna", "reason": "a token is taken for another", "tracker": "#12",
            });
        }
        self
    }

    /// Marks the run as a try of an attempt.
    pub(crate) fn attempt(mut self, number: u32, rerun: u32) -> Self {
        self.header["attempt"] = json!({ "campaign": "c", "number": number, "seed": 7, "rerun": rerun });
        self
    }

    pub(crate) fn run(self) -> ReportedRun {
        let documents = Documents {
            header: self.header.to_string().into(),
            verdict: self.verdict.map(|verdict| verdict.to_string().into()),
            ..Documents::default()
        };
        documents.run(&Redactor::new()).unwrap()
    }
}
