//! A cluster that the scenario's own steps form. The harness adopts it after `install`, and again at each `wait: cluster`.

mod adopt;
mod units;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use guest::Guest;
use model::plan::Plan;
use model::scenario::{BINARY_VARIABLE, Scenario};
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use tokio::time::timeout;

use crate::cluster::access::Access;
use crate::context::changes::{Changes, store_planned_args};
use crate::context::{Context, Limits};
use crate::k3s_binary::TestedK3s;
use crate::steps::{self, Machines, StepsSoFar};

/// How long a run waits for the disk to store what was adopted.
const STORE_MAX: Duration = Duration::from_secs(3);

/// Gives an installer the path of the selected k3s, as if a step had saved it. With two architectures, there is also a
/// variable for each.
pub(crate) fn offered_binaries(plan: &Plan, k3s: &TestedK3s) -> Changes {
    let mut saved = BTreeMap::new();
    for (arch, binary) in k3s.binaries.iter().filter(|_| plan.has_installer) {
        let path = camino::absolute_utf8(&binary.path).unwrap_or_else(|_| binary.path.clone()).into_string();
        if k3s.binaries.len() > 1 {
            saved.insert(format!("{BINARY_VARIABLE}_{}", arch.to_string().to_uppercase()), path.clone());
        }
        saved.entry(BINARY_VARIABLE.to_owned()).or_insert(path);
    }
    Changes { saved, ..Changes::default() }
}

/// Adopts the cluster after `install`, and returns its credentials.
pub(crate) async fn adopt(cx: &mut Context, machines: Machines<'_>) -> Result<Arc<Access>, Failure> {
    let adopted = Box::pin(adopt::first(cx, machines.guests)).await;
    conclude(cx, machines, adopted).await
}

/// Stores the plan for later commands on the lab, and explains a failure.
async fn conclude<T>(cx: &Context, machines: Machines<'_>, adopted: Result<T, Failure>) -> Result<T, Failure> {
    cx.record.write_json_detached("plan.json", &cx.plan.redacted_json());
    let (folder, plan) = (machines.host_context.lab_folder.clone(), cx.plan.clone());
    if let Ok(Err(error)) = timeout(STORE_MAX, blocking(move || store_planned_args(&folder, &plan))).await {
        cx.sink.warn(format!("failed to store k3s's arguments for `harness step`: {error}"));
    }
    match adopted {
        Err(failure) => Err(super::explain(cx, machines.guests, failure).await),
        adopted => adopted,
    }
}

/// Runs steps as [`steps::run`] does. An installer's cluster is adopted again before each `wait: cluster`. That changes
/// the plan, so it happens between steps.
pub(crate) async fn run_steps(
    cx: &mut Context,
    machines: Machines<'_>,
    scenario: &Scenario,
    which: RangeInclusive<usize>,
    mut so_far: StepsSoFar,
    mut failure: Option<Failure>,
) -> Result<StepsSoFar, Failure> {
    let (adoptions, mut next) = (scenario.adopting_steps(), *which.start());
    let waits = cx.plan.steps.iter().filter(|step| which.contains(&step.number) && adoptions.contains(&step.number));
    for wait in waits.cloned().collect::<Vec<_>>() {
        let before = so_far.resume(cx, machines);
        failure = steps::run(&before, next..=wait.number - 1, failure).await.err();
        (so_far, next) = (before.so_far(), wait.number);
        // The step itself reports a member that is off.
        if failure.is_some() || cx.members().iter().any(|node| so_far.changes.is_off(&node.name)) {
            continue;
        }
        let (part, deadline) = (steps::part(&wait, None), cx.corrected(wait.deadline_ms));
        let is_last = adoptions.last() == Some(&wait.number);
        let adopted = Box::pin(adopt::again(cx, machines.guests, &part, &mut so_far.changes, is_last, deadline)).await;
        match conclude(cx, machines, adopted).await {
            Ok(access) => so_far.access = Some(access),
            Err(why) => {
                let limits = Limits { guard: &cx.guard, deadline, grace: Duration::ZERO, tests: None };
                failure = cx.part::<()>(part, limits, "the cluster to be adopted", async { Err(why) }).await.err();
                next += 1;
            }
        }
    }
    let rest = so_far.resume(cx, machines);
    steps::run(&rest, next..=*which.end(), failure).await?;
    Ok(rest.so_far())
}

/// Adds to a failure that a node was told to join itself.
pub(super) async fn explain(cx: &Context, guests: &BTreeMap<String, Guest>, failure: Failure) -> Failure {
    if !cx.plan.has_installer || failure.is_proven || matches!(cx.guard.alarm(), Some(lab::Alarm::Machine { .. })) {
        return failure;
    }
    let nodes = cx.plan.nodes.iter().filter(|node| node.role.in_cluster());
    let search = join_all(nodes.map(async |node| units::joins_itself(cx, guests.get(&node.name)?, node).await));
    let found = tokio::select! {
        found = timeout(cx.limit(units::ANSWER_MAX), search) => found.unwrap_or_default(),
        _ = cx.guard.interruption() => return failure,
    };
    match found.into_iter().flatten().next() {
        Some(cause) => Failure { blame: Blame::Product, is_proven: true, ..failure.because(cause) }
            .hint("give the first server no `server`, and the other nodes its address"),
        None => failure,
    }
}
