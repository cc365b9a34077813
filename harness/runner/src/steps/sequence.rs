//! Runs steps one after the other.

use std::ops::RangeInclusive;
use std::time::Duration;

use model::plan::StepPlan;
use record::failure::Failure;

use super::{CurrentStep, Machines, Steps, StepsSoFar, part};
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
    first_failure.map_or(Ok(()), Err)
}

/// Runs steps as [`run`] does, and calls `adopt` where the plan adopts the cluster again. That changes the plan, so it
/// happens between steps.
pub(crate) async fn run_adopting(
    cx: &mut Context,
    machines: Machines<'_>,
    which: RangeInclusive<usize>,
    mut so_far: StepsSoFar,
    mut failure: Option<Failure>,
    adopt: impl AsyncFn(&mut Context, Machines<'_>, &StepPlan, &mut StepsSoFar) -> Result<(), Failure>,
) -> Result<StepsSoFar, Failure> {
    let mut next = *which.start();
    let waits = cx.plan.steps.iter().filter(|step| which.contains(&step.number) && step.adopts.is_some());
    for wait in waits.cloned().collect::<Vec<_>>() {
        let before = so_far.resume(cx, machines);
        failure = run(&before, next..=wait.number - 1, failure).await.err();
        (so_far, next) = (before.so_far(), wait.number);
        // The step itself reports a member that is off.
        if failure.is_some() || cx.members().iter().any(|node| so_far.changes.is_off(&node.name)) {
            continue;
        }
        if let Err(why) = adopt(cx, machines, &wait, &mut so_far).await {
            let (part, deadline) = (part(&wait, None), cx.corrected(wait.deadline_ms));
            let limits = Limits { guard: &cx.guard, deadline, grace: Duration::ZERO, tests: None };
            failure = cx.part::<()>(part, limits, "the cluster to be adopted", async { Err(why) }).await.err();
            next += 1;
        }
    }
    let rest = so_far.resume(cx, machines);
    run(&rest, next..=*which.end(), failure).await?;
    Ok(rest.so_far())
}
