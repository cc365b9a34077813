//! Reads the receipts of faults from the events of a run.

use std::path::Path;

use record::event::{Event, EventKind};
use record::fault::FaultStage;

/// The stages of a fault that had an effect, and then had none.
pub(crate) const COMPLETE: [FaultStage; 4] =
    [FaultStage::Applied, FaultStage::Observed, FaultStage::Lifted, FaultStage::Gone];

/// The entries of one fault, in order.
#[derive(Debug)]
pub(crate) struct Receipt(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    stage: FaultStage,
    detail: String,
}

impl Receipt {
    /// The receipt of the fault whose name is `fault`, or ends with `: fault` as under `during`.
    #[track_caller]
    pub(crate) fn of(run_dir: &Path, fault: &str) -> Self {
        let events = std::fs::read_to_string(run_dir.join("events.ndjson")).unwrap();
        let entry = |line: &str| {
            let Event { event, .. } = serde_json::from_str(line).unwrap();
            let EventKind::Fault(record) = event else { return None };
            let is_meant = record.fault == fault || record.fault.ends_with(&format!(": {fault}"));
            is_meant.then_some(Entry { stage: record.stage, detail: record.detail })
        };
        let entries: Vec<_> = events.lines().filter_map(entry).collect();
        assert!(!entries.is_empty(), "no fault is named `{fault}`");
        Self(entries)
    }

    /// Like [`Receipt::of`], and asserts that the receipt is [`COMPLETE`].
    #[track_caller]
    pub(crate) fn complete(run_dir: &Path, fault: &str) -> Self {
        let receipt = Self::of(run_dir, fault);
        assert_eq!(receipt.stages(), COMPLETE, "{fault}: {receipt:#?}");
        receipt
    }

    pub(crate) fn stages(&self) -> Vec<FaultStage> {
        self.0.iter().map(|entry| entry.stage).collect()
    }

    #[track_caller]
    fn entry(&self, stage: FaultStage) -> &Entry {
        let Some(entry) = self.0.iter().find(|entry| entry.stage == stage) else {
            panic!("the fault was never {stage}: {self:#?}")
        };
        entry
    }

    /// What was done or measured at a stage.
    #[track_caller]
    pub(crate) fn detail(&self, stage: FaultStage) -> &str {
        &self.entry(stage).detail
    }

    /// The number that follows the first `after` in the detail of a stage: 212 for `dropped ` in `dropped 212 frames`.
    #[track_caller]
    pub(crate) fn figure(&self, stage: FaultStage, after: &str) -> f64 {
        let detail = self.detail(stage);
        let rest = detail.split_once(after).map_or("", |(_, rest)| rest);
        let number = rest.split(|c: char| !c.is_ascii_digit() && !matches!(c, '.' | '-')).next().unwrap_or_default();
        let Ok(number) = number.trim_end_matches('.').parse() else {
            panic!("expected a number after `{after}`, found `{detail}`")
        };
        number
    }
}
