//! For tests: an evidence pump with the shipped catalogue and a temporary run folder.

use verdict::Classifier;

use super::EvidencePump;
use crate::alarm::{Guard, alarm};
use crate::load_sampler::{HOST_MAX_BYTES, HostSampler};
use record::RunDir;
use record::event::Events;
use record::testing::{read, run_dir_with_events, warnings};

pub(crate) struct Bench {
    _state: tempfile::TempDir,
    pub(crate) record: RunDir,
    pub(crate) pump: EvidencePump,
    pub(crate) guard: Guard,
    pub(crate) events: Events,
}

impl Bench {
    pub(crate) async fn new() -> Self {
        let state = tempfile::tempdir().unwrap();
        let (record, events, sink) = run_dir_with_events(&state).await;
        let (bell, guard) = alarm();
        let classifier = Classifier::new(&verdict::shipped::catalogue().unwrap());
        let sampler = HostSampler::new(record.json_log("host.ndjson", HOST_MAX_BYTES));
        let pump = EvidencePump::new(classifier, sampler, bell, sink, record.clone());
        Self { _state: state, record, pump, guard, events }
    }

    /// Warnings since the last call.
    pub(crate) fn warnings(&mut self) -> Vec<String> {
        warnings(&mut self.events)
    }

    /// Reads a file of the run folder, including everything recorded so far.
    pub(crate) async fn read(&self, name: &str) -> String {
        read(&self.record, name).await
    }
}
