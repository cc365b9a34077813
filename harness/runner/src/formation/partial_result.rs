//! The result of a run so far, for the report of a run that is aborted.

use std::sync::{Arc, OnceLock, PoisonError};

use lab::Recorder;
use lab::evidence::EvidenceSoFar;
use model::plan::Plan;
use record::RunDir;
use record::event::PhaseOutcome;
use record::failure::Failure;

use crate::formation::context::{Context, Records};
use crate::formation::judge::EndedRun;

/// Empty until a formation has begun. Clones share it.
#[derive(Clone, Default)]
pub struct PartialResult(Arc<OnceLock<FormationRecords>>);

struct FormationRecords {
    plan: Plan,
    record: RunDir,
    recorder: Recorder,
    phases: Records,
}

impl PartialResult {
    pub(super) fn begin(&self, cx: &Context) {
        let (plan, record, recorder) = (cx.plan.clone(), cx.record.clone(), cx.recorder.clone());
        // There is one formation in a run.
        let _ = self.0.set(FormationRecords { plan, record, recorder, phases: cx.live_records() });
    }

    /// The run as if it had ended now with this failure; `None` if no formation has begun.
    #[must_use]
    pub fn ended(&self, mut failure: Failure) -> Option<EndedRun> {
        let FormationRecords { plan, record, recorder, phases } = self.0.get()?;
        let phases = phases.lock().unwrap_or_else(PoisonError::into_inner).clone();
        // An interruption closes the phase in which it came, and that is the phase of the failure.
        if let Some(cut) = phases.iter().find(|phase| phase.outcome == PhaseOutcome::Interrupted) {
            failure = failure.in_phase(cut.phase);
            failure.node = failure.node.or_else(|| cut.node.clone());
        }
        let EvidenceSoFar { classifier, restarts, host } = recorder.so_far();
        Some(EndedRun {
            failure: Some(failure),
            expected_message_found: plan.expect.message.is_none(),
            leftovers: Vec::new(),
            abandoned: Vec::new(),
            restarts,
            host,
            classifier,
            phases,
            plan: plan.clone(),
            image: None,
            pulled_images: Vec::new(),
            record: record.clone(),
            is_frozen: false,
        })
    }
}
