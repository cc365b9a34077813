//! Runs steps one after the other.

use std::mem::take;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use model::plan::{Stage, StepPlan};
use record::failure::Failure;

use super::{CurrentStep, Machines, Steps, StepsSoFar, installer, part};
use crate::cluster::access::Access;
use crate::cluster::health::cleanup;
use crate::context::changes::Outage;
use crate::context::{Context, Limits};

/// Runs these steps of the plan, numbered from 1. After an `earlier` failure, only steps marked `always` run.
///
/// # Errors
/// Returns the first failure, which may be `earlier`. Later failures are only recorded.
pub(super) async fn run(
    steps: &Steps<'_>,
    which: RangeInclusive<usize>,
    earlier: Option<Failure>,
) -> Result<(), Failure> {
    let mut first_failure = earlier;
    steps.update_outages();
    for plan in steps.cx.plan.steps.iter().filter(|step| which.contains(&step.number)) {
        if first_failure.is_none() && !plan.step.action.leaves_cluster_working() {
            first_failure = finish_cleanup(steps).await.err();
        }
        let guard = match &first_failure {
            // The step is not repeated, so an alarm must not leave its work half done.
            None if plan.step.always => steps.cx.guard.after_failure(),
            None => steps.cx.guard.clone(),
            Some(_) if plan.step.always && !steps.cx.guard.interrupted() && !steps.lacks_cluster(&plan.step) => {
                // The lines that explain an alarm, such as a stack trace, may still be coming.
                if steps.cx.guard.alarm().is_none() {
                    steps.cx.recorder.continue_after_failure();
                }
                steps.cx.guard.after_failure()
            }
            Some(failure) => {
                let why = if failure.step.is_some() { "an earlier step failed" } else { "the cluster did not form" };
                steps.cx.skip_part(part(plan, None), why);
                continue;
            }
        };
        if let Err(failure) = CurrentStep::new(steps, plan, guard).execute().await {
            first_failure.get_or_insert_with(|| match steps.cx.guard.alarm() {
                // The alarm did not cancel the step, but it came first.
                Some(alarm) if plan.step.always => {
                    Failure { phase: failure.phase, step: failure.step, ..alarm.to_failure() }
                }
                _ => failure,
            });
        }
        steps.save_changes().await;
    }
    match first_failure {
        Some(failure) => Err(failure),
        None => finish_cleanup(steps).await,
    }
}

async fn finish_cleanup(steps: &Steps<'_>) -> Result<(), Failure> {
    let Some(access) = &steps.access else { return Ok(()) };
    Box::pin(cleanup::finish(steps.cx, steps.guests, access)).await
}

/// The steps of a run, with their state and the run's first failure. The plan may change between its calls.
pub(crate) struct Sequence<'a> {
    machines: Machines<'a>,
    so_far: StepsSoFar,
    failure: Option<Failure>,
}

impl<'a> Sequence<'a> {
    pub(crate) fn new(machines: Machines<'a>, so_far: StepsSoFar) -> Self {
        Self { machines, so_far, failure: None }
    }

    pub(crate) fn machines(&self) -> Machines<'a> {
        self.machines
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Takes the result of forming the cluster: its credentials, if the scenario has one.
    pub(crate) fn set_cluster(&mut self, formed: Result<Option<Arc<Access>>, Failure>) {
        match formed {
            Ok(access) => self.so_far.access = access,
            Err(failure) => self.failure = Some(failure),
        }
    }

    /// Records that the cluster has been resumed instead of formed.
    pub(crate) fn note_warm_start(&mut self) {
        self.so_far.changes.last_outage = Some(Outage::named("the warm start"));
    }

    pub(crate) async fn run_stage(&mut self, cx: &Context, stage: Stage) {
        self.run(cx, cx.plan.numbers_of(stage)).await;
    }

    async fn run(&mut self, cx: &Context, which: RangeInclusive<usize>) {
        let steps = take(&mut self.so_far).resume(cx, self.machines);
        self.failure = run(&steps, which, self.failure.take()).await.err();
        self.so_far = steps.so_far();
    }

    /// Runs the steps under `install`. Their failure is one of forming the cluster.
    pub(crate) async fn install(&mut self, cx: &Context) -> Result<(), Failure> {
        let steps = take(&mut self.so_far).resume(cx, self.machines);
        let installed = installer::install(&steps).await;
        self.so_far = steps.so_far();
        installed
    }

    /// Runs steps, and calls `adopt` where the plan adopts the cluster again. That changes the plan, so it happens
    /// between steps.
    pub(crate) async fn run_adopting(
        &mut self,
        cx: &mut Context,
        which: RangeInclusive<usize>,
        adopt: impl AsyncFn(&mut Context, Machines<'_>, &StepPlan, &mut StepsSoFar) -> Result<(), Failure>,
    ) {
        let mut next = *which.start();
        let waits = cx.plan.steps.iter().filter(|step| which.contains(&step.number) && step.adopts.is_some());
        for wait in waits.cloned().collect::<Vec<_>>() {
            self.run(cx, next..=wait.number - 1).await;
            next = wait.number;

            // The step itself reports a member that is off.
            if self.has_failed() || cx.members().iter().any(|node| cx.node(&node.name).is_off()) {
                continue;
            }
            if let Err(why) = adopt(cx, self.machines, &wait, &mut self.so_far).await {
                let deadline = cx.corrected(wait.deadline_ms);
                let limits = Limits { guard: &cx.guard, deadline, grace: Duration::ZERO, tests: None };
                let recorded =
                    cx.part::<()>(part(&wait, None), limits, "the cluster to be adopted", async { Err(why) });
                self.failure = recorded.await.err();
                next += 1;
            }
        }
        self.run(cx, next..=*which.end()).await;
    }

    /// Returns the state after the last step, or the first failure.
    pub(crate) fn finish(self, cx: &'a Context) -> Result<Steps<'a>, Failure> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        let steps = self.so_far.resume(cx, self.machines);
        let starting = cx.starting_nodes().join(", ");
        if !starting.is_empty() {
            cx.add_caveat(&format!("k3s was not seen to be up again on {starting}; add `wait: cluster` to check that"));
        }
        for node in cx.members().into_iter().filter(|node| steps.has_failed_disks(&node.name)) {
            cx.add_caveat(&format!(
                "{} has not booted since its disks failed, so its recovery is not tested",
                node.name
            ));
        }
        Ok(steps)
    }
}
