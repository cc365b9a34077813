//! Run folder fixtures for tests.

#![allow(missing_docs, clippy::unwrap_used, reason = "only tests see it")]

use std::fs;

use camino::Utf8Path;
use jiff::Timestamp;
use support::text::redact::Redactor;

use crate::event::{EventKind, EventSink, Events, Next};
use crate::origin::{Origin, Tested};
use crate::{RunDir, RunHeader};

pub fn header() -> RunHeader {
    RunHeader {
        schema_version: 1,
        run: "20260101T000000Z-smoke-abc".to_owned(),
        lab: "abc".to_owned(),
        scenario: "smoke".to_owned(),
        k3s: "release v1".to_owned(),
        started: Timestamp::UNIX_EPOCH,
        command: vec!["harness".to_owned()],
        options: Vec::new(),
        harness_version: "0".to_owned(),
        pid: 1,
        tested: Tested::default(),
        origin: Origin::default(),
        attempt: None,
    }
}

/// Creates a run folder. Also returns the event queue that receives its warnings.
pub async fn run_dir_with_events(state: &tempfile::TempDir) -> (RunDir, Events, EventSink) {
    let (sink, events) = EventSink::new();
    let state = Utf8Path::from_path(state.path()).unwrap();
    (RunDir::create(state, &header(), &Redactor::new(), &sink).await.unwrap(), events, sink)
}

pub async fn run_dir(state: &tempfile::TempDir) -> RunDir {
    run_dir_with_events(state).await.0
}

/// Flushes all records, then reads a file of the run folder. Returns an empty string if it does not exist.
pub async fn read(record: &RunDir, name: &str) -> String {
    record.drain().await.unwrap();
    fs::read_to_string(record.path().join(name)).unwrap_or_default()
}

/// The warnings emitted since the last call.
pub fn warnings(events: &mut Events) -> Vec<String> {
    let mut warnings = Vec::new();
    while let Next::Event(event) = events.try_next() {
        if let EventKind::Warning { message } = event.event {
            warnings.push(message);
        }
    }
    warnings
}
