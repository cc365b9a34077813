//! `node: off` with `after: any`. Some runs record the steps under `during`. Each of the others has booted a state of
//! such a recording in their place.

use std::time::Duration;

use record::exit::Blame;
use record::failure::Failure;
use tokio::sync::watch;

use crate::cluster::power_cuts::capture::Capture;
use crate::cluster::power_cuts::trigger::Work;
use crate::context::recorded::StateToBoot;
use crate::context::{Limits, PhaseResult};
use crate::steps::CurrentStep;
use crate::steps::node::{machine, wait_for_k3s};

/// Runs the steps under `during` without a cut, and records their writes.
pub(super) async fn record(step: &CurrentStep<'_>, work: watch::Receiver<Work>) -> Result<(), Failure> {
    let guests = step.guests()?;
    let [guest] = guests[..] else { return Err(Failure::new(Blame::Harness, "expected one machine to record")) };
    let begin = async {
        let capture = Capture::begin(machine(step, guest)?, format!("step {}", step.plan.number)).await?;
        Ok(PhaseResult::new(capture, format!("recording the disks of {}", guest.node())))
    };
    let limits = Limits { guard: &step.guard, deadline: step.deadline(), grace: Duration::ZERO, tests: None };
    let capture = step.own_part(limits, "the recording to begin", begin).await?;
    capture.record(work, Box::pin(step.execute_inner())).await
}

/// Waits for the k3s of the state that has booted.
pub(super) async fn recover(step: &CurrentStep<'_>, state: &StateToBoot) -> Result<(), Failure> {
    let recovered = step.each_of(step.guests()?, "k3s to start", |guest| Box::pin(wait_for_k3s(step, guest))).await;
    state.note_recovered();
    recovered
}
