//! Parses the documents of a run folder into a [`ReportedRun`]. Past this boundary, every text is length-limited and printable.

use record::stored_run::{self, StoredHeader, StoredPlan, StoredVerdict};
use serde::Deserialize as _;
use serde_json::Value;
use support::text::printable::printable;
use support::text::redact::Redactor;

use crate::plan::PlannedSteps;
use crate::printable::one_line;
use crate::run::{Log, Outcome, ReportedRun};
use crate::run_folder::ReadError;
use crate::timeline::Timeline;

/// Longest text that is kept, characters.
const TEXT_CHARS_MAX: usize = 2000;
/// Longest name or id, characters.
const NAME_CHARS_MAX: usize = 200;
/// Maximum list length, equal to the number of test cases that a step keeps. The phases of 60 nodes also fit.
const LIST_MAX: usize = 5000;

/// The documents of a run, as bytes.
#[derive(Debug, Default)]
pub struct Documents {
    /// `run.json`.
    pub header: Vec<u8>,
    /// `verdict.json`.
    pub verdict: Option<Vec<u8>>,
    /// `plan.json`.
    pub plan: Option<Vec<u8>>,
    /// `events.ndjson`.
    pub events: String,
    /// `host.ndjson`.
    pub host: String,
    /// Logs, already redacted and printable.
    pub logs: Vec<Log>,
    /// What could not be read.
    pub lacks: Vec<String>,
}

impl Documents {
    /// Parses the documents into the run that they describe.
    ///
    /// # Errors
    /// [`ReadError::Document`] if `run.json` or `verdict.json` is invalid, or they belong to different runs.
    pub fn run(mut self, redactor: &Redactor) -> Result<ReportedRun, ReadError> {
        let header = parse("run.json", &self.header, redactor, StoredHeader::deserialize)?;
        let read_verdict = |bytes| parse("verdict.json", bytes, redactor, |document| verdict_of(&header, document));
        let verdict = self.verdict.as_deref().map(read_verdict).transpose()?;
        let outcome = verdict.as_ref().map_or(Outcome::Unfinished, StoredVerdict::outcome);
        let with_steps = |plan: Value| Ok((StoredPlan::deserialize(&plan)?, PlannedSteps::deserialize(&plan)?));
        let plan = self.plan.as_deref().map(|bytes| parse("plan.json", bytes, redactor, with_steps)).transpose();
        let plan = plan.unwrap_or_else(|error| {
            self.lacks.push(format!("the plan: {error}"));
            None
        });
        let (plan, steps) = plan.unwrap_or_default();
        let mut timeline = Timeline::read(&self.events, &self.host, &|value| sanitize(value, redactor));
        timeline.place_steps(&steps);
        if timeline.unread_lines > 0 {
            self.lacks.push(format!("{} event lines that could not be parsed", timeline.unread_lines));
        }
        if timeline.left_out > 0 {
            self.lacks.push(format!("{} more phases, restarts and signs", timeline.left_out));
        }
        Ok(ReportedRun {
            id: one_line(&header.run, NAME_CHARS_MAX),
            name: one_line(&header.scenario, NAME_CHARS_MAX),
            k3s: one_line(&header.k3s_label(verdict.as_ref()), NAME_CHARS_MAX),
            started: header.started,
            command: header.command,
            options: header.options,
            harness_version: header.harness_version,
            tested: header.tested,
            origin: header.origin,
            attempt: header.attempt,
            outcome,
            verdict: verdict.unwrap_or_default(),
            plan,
            timeline,
            logs: self.logs,
            recent: None,
            lacks: self.lacks,
        })
    }
}

/// Parses and sanitizes a document, and converts it with `read`.
fn parse<T>(
    name: &str,
    bytes: &[u8],
    redactor: &Redactor,
    read: impl FnOnce(Value) -> serde_json::Result<T>,
) -> Result<T, ReadError> {
    let parsed = stored_run::parse(bytes).and_then(|document| read(sanitize(document, redactor)));
    parsed.map_err(|error| ReadError::Document { name: name.to_owned(), why: error.to_string() })
}

fn verdict_of(header: &StoredHeader, mut document: Value) -> serde_json::Result<StoredVerdict> {
    // A partial verdict is reported as a failure.
    if let Some(fields) = document.as_object_mut() {
        fields.entry("passed").or_insert(Value::Bool(false));
    }
    let verdict = StoredVerdict::deserialize(document)?;
    verdict.check_run(header).map_err(serde::de::Error::custom)?;
    Ok(verdict)
}

/// Truncates and redacts every string in a value, and escapes terminal control characters.
fn sanitize(value: Value, redactor: &Redactor) -> Value {
    match value {
        Value::String(text) => Value::String(sanitize_text(&text, redactor)),
        Value::Array(list) => list.into_iter().take(LIST_MAX).map(|one| sanitize(one, redactor)).collect(),
        Value::Object(map) => map.into_iter().map(|(name, one)| (name, sanitize(one, redactor))).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

pub(crate) fn sanitize_text(text: &str, redactor: &Redactor) -> String {
    let clean = redactor.clean(text);
    let safe = printable(&clean);
    match safe.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &safe[..end]),
        None => safe.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Record;

    #[test]
    fn step_appears_in_the_rows_of_the_nodes_it_acts_on() {
        let step = |number: u32, name: &str, verb: Value| json!({ "number": number, "name": name, "nodes": ["server-1", "agent-1"], "step": verb });
        let mut unplug = step(3, "unplug eth1", json!({ "unplug": ["eth1"] }));
        let mut slow = step(3, "unplug eth1, 1: slow", json!({ "slow": ["eth2"] }));
        slow["during"] = json!([step(3, "unplug eth1, 1: slow, 1: k3s restart", json!({ "k3s": "restart" }))]);
        unplug["during"] = json!([slow]);
        let steps =
            [step(1, "k3s restart", json!({ "k3s": "restart" })), step(2, "tests", json!({ "host": "x" })), unplug];
        let events = ["1 k3s restart", "2 tests", "3 unplug eth1", "3 unplug eth1, 1: slow, 1: k3s restart"].map(|step| {
            json!({ "at": "2026-12-17T20:00:01Z", "elapsed_ms": 1000, "event": { "phase-started": { "phase": "steps", "step": step } } })
                .to_string()
        });
        let documents = Documents {
            header: Record::passed(1).header.to_string().into(),
            plan: Some(json!({ "steps": steps }).to_string().into()),
            events: events.join("\n"),
            ..Documents::default()
        };
        let timeline = documents.run(&Redactor::new()).unwrap().timeline;
        let row = |node| timeline.row(node).into_iter().map(|span| span.phase.as_str()).collect::<Vec<_>>();
        let of_nodes = ["step 1 k3s restart", "step 3 unplug eth1", "step 3 unplug eth1, 1: slow, 1: k3s restart"];
        assert_eq!((row(Some("server-1")), row(Some("agent-1"))), (of_nodes.to_vec(), of_nodes.to_vec()));
        assert_eq!(row(None), ["step 2 tests"]);
    }
}
