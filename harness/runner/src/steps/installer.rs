//! Runs the steps that come before the cluster. A failure under `install` is one of forming the cluster, so the evidence decides who is to blame.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::try_join_all;
use lab::Alarm;
use model::plan::Phase;
use record::failure::Failure;

use super::{Steps, lock};
use crate::cluster::settle::POLL_INTERVAL;
use crate::context::registries;

/// How long an installer may print nothing while a node's k3s shows a fatal sign, on hardware. It then counts as hanging.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Runs the steps under `before_k3s`, and then those under `install`.
pub(crate) async fn before_cluster(steps: &Steps<'_>) -> Result<(), Failure> {
    let plan = &steps.cx.plan;
    let preparing = plan.steps.iter().filter(|step| step.before_k3s && !step.installs).count();
    let installing = preparing + 1..=plan.steps_before_k3s();
    match super::run(steps, 1..=preparing, None).await {
        Ok(()) if plan.has_installer => install(steps, installing).await,
        prepared => super::run(steps, installing, prepared.err()).await,
    }
}

async fn install(steps: &Steps<'_>, which: RangeInclusive<usize>) -> Result<(), Failure> {
    let cx = steps.cx;
    let members = cx.plan.members().filter_map(|node| Some((node, steps.guests.get(&node.name)?)));
    let mirrors = try_join_all(members.map(|(node, guest)| registries::configure(cx, guest, node)));
    cx.guard.race("the registry mirror to be configured", cx.deadline(Phase::Network), mirrors).await?;
    let mut run = std::pin::pin!(super::run(steps, which, None));
    let ended = tokio::select! {
        ended = &mut run => ended,
        alarm = hangs(steps) => {
            cx.recorder.raise(alarm);
            let (_, line) = lock(&steps.last_output).clone();
            run.await.map_err(|failure| failure.because(format!("the installer hangs after printing: {line}")))
        }
    };
    ended.map_err(|mut failure| {
        failure.chain.splice(0..0, failure.step.take().map(|step| format!("the installer failed in step {step}")));
        Failure { phase: Some(Phase::Join), ..failure }
    })
}

/// Completes with the fatal sign that the installer is waiting on in vain.
async fn hangs(steps: &Steps<'_>) -> Alarm {
    loop {
        let is_silent = lock(&steps.last_output).0.elapsed() > steps.cx.limit(SILENCE_MAX);
        if let Some(alarm) = steps.cx.recorder.held_alarm().filter(|_| is_silent) {
            return alarm;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
