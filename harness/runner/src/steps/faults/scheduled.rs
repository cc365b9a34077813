//! A fault with `after`: the steps under `during` start first, and the fault comes while they run.
//!
//! A power cut ends their work on its nodes, on the API and on the host. Work that is under way on another node goes on,
//! so that the harness leaves no node half changed. Nothing new begins.

use std::sync::{Arc, Mutex};

use model::plan::StepPlan;
use model::scenario::steps::{Fault, Schedule};
use record::exit::Blame;
use record::failure::Failure;
use tokio::sync::{oneshot, watch};

use super::any_moment;
use super::injection::inject;
use super::power::PowerOff;
use crate::cluster::power_cuts::trigger::{Trigger, Work};
use crate::cluster::receipts::judge::{Arrival, Observations};
use crate::cluster::receipts::{Receipt, timed};
use crate::steps::{CurrentStep, lock};

/// What a fault with `after` shares with the steps under it.
pub(in crate::steps) struct ScheduledFault {
    nodes: Vec<String>,
    work: watch::Sender<Work>,
    is_power_cut: watch::Sender<bool>,
    /// What was observed of the fault, once it has been lifted.
    observations: Mutex<Observations>,
}

impl ScheduledFault {
    pub(super) fn keep(&self, observations: Observations) {
        *lock(&self.observations) = observations;
    }
}

pub(super) async fn run(step: &CurrentStep<'_>, fault: &Fault, schedule: &Schedule) -> Result<(), Failure> {
    let cx = step.steps.cx;
    let scheduled = Arc::new(ScheduledFault {
        nodes: step.plan.nodes.clone(),
        work: watch::Sender::new(Work::Running),
        is_power_cut: watch::Sender::new(false),
        observations: Mutex::default(),
    });
    let under_fault = || CurrentStep { scheduled: Some(Arc::clone(&scheduled)), ..step.for_plan(step.plan) };
    if step.plan.step.is_recorded() {
        return match &cx.state_to_boot {
            Some(state) => Box::pin(any_moment::recover(step, state)).await,
            None => Box::pin(any_moment::record(&under_fault(), scheduled.work.subscribe())).await,
        };
    }

    let receipt = Receipt::of_step(step.plan);
    let came_before = receipt.expect(cx);
    let power_off = match fault {
        Fault::PowerCut => Some(PowerOff::prepare(step).await?),
        _ => None,
    };

    // A fault of the switches or the uplink has no nodes of its own.
    let is_watched = |name: &String| step.plan.nodes.is_empty() || step.plan.nodes.contains(name);
    let nodes = step.steps.guests.keys().filter(|name| is_watched(name)).cloned().collect();
    let trigger = Trigger::arm(cx, &schedule.after, nodes, format!("step {}", step.plan.number), step.round);

    let (report_failure, steps_failed) = oneshot::channel();
    let steps = async {
        let ended = under_fault().execute_inner().await;
        scheduled.work.send_replace(Work::Ended);
        timed(ended).inspect(|_| report_failure.send(()).unwrap_or_default())
    };
    let injection = async {
        let wait =
            step.guard.race("the moment of the fault", step.deadline() * 2, trigger.wait(scheduled.work.subscribe()));
        let reached = tokio::select! {
            biased;
            // A fault would only obscure why they have failed.
            Ok(()) = steps_failed => return Ok(()),
            reached = wait => reached?,
        };
        let step = CurrentStep { moment: Some(reached), ..under_fault() };
        match power_off {
            Some(prepared) => inject(&step, prepared).await,
            None => super::run_now(&step, fault).await,
        }
    };
    let (work, not_injected) = tokio::join!(biased; Box::pin(steps), Box::pin(async { timed(injection.await) }));

    let mut seen = std::mem::take(&mut *lock(&scheduled.observations));
    seen.injection = seen.injection.or(not_injected);
    seen.work = work.or(seen.work);
    if seen.arrival == Arrival::Never && came_before {
        seen.arrival = Arrival::InEarlierRound;
    }
    receipt.conclude(cx, seen)
}

impl CurrentStep<'_> {
    /// Whether a fault with `after` encloses this step, and acts on this node. If that stops the node, it is soon back.
    pub(in crate::steps) fn expects_fault_on(&self, node: &str) -> bool {
        self.scheduled.as_ref().is_some_and(|fault| fault.nodes.iter().any(|name| name == node))
    }

    /// Tells the steps under this one that their machines have stopped.
    pub(super) fn interrupt_inner(&self) {
        if let Some(fault) = &self.scheduled {
            fault.is_power_cut.send_replace(true);
        }
    }

    pub(in crate::steps) fn is_cut(&self) -> bool {
        self.scheduled.as_ref().is_some_and(|fault| *fault.is_power_cut.borrow())
    }

    /// Lists a step in the run's summary if it is a check, since a power cut has ended it or kept it from starting.
    pub(in crate::steps) fn note_cancelled(&self, inner: &StepPlan) {
        if inner.step.action.is_check() {
            self.steps.cx.add_caveat(&format!("not checked, because a power cut cancelled it: step {}", inner.label()));
        }
    }

    /// Completes when a power cut ends this step's work on a node, or its work elsewhere if `node` is `None`.
    pub(in crate::steps) async fn until_cut(&self, node: Option<&str>) -> Failure {
        match &self.scheduled {
            Some(fault) if self.is_cut() || node.is_none_or(|node| self.expects_fault_on(node)) => {
                // This cannot fail, since `fault` holds the sender.
                let _ = fault.is_power_cut.subscribe().wait_for(|is_cut| *is_cut).await;
                Failure::new(Blame::Interrupted, format!("{} lost power", fault.nodes.join(", ")))
            }
            _ => std::future::pending().await,
        }
    }

    /// Runs `work` until [`CurrentStep::until_cut`].
    pub(in crate::steps) fn unless_cut<T>(
        &self,
        node: Option<&str>,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> impl Future<Output = Result<T, Failure>> {
        // An `async fn` would hold the large future twice.
        let work = Box::pin(work);
        async move {
            tokio::select! {
                biased;
                interruption = self.until_cut(node) => Err(interruption),
                done = work => done,
            }
        }
    }

    /// Holds back a fault with `after` while the harness does `work` of its own, such as copying a file.
    pub(in crate::steps) async fn preparing<T>(&self, work: impl Future<Output = T>) -> T {
        let set = |state| self.scheduled.as_ref().map(|fault| fault.work.send_replace(state));
        set(Work::Preparing);
        let done = Box::pin(work).await;
        set(Work::Running);
        done
    }
}
