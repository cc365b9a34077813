//! Reboots that the harness does not cause: `node: may-reboot`, `node: must-reboot`, and the boots that may fail on the way.

use futures::future::try_join_all;
use guest::Guest;
use lab::evidence::BootRules;
use model::plan::StepPlan;
use model::scenario::steps::{Action, NodeAction, NodeChange};
use record::failure::Failure;

use super::CurrentStep;
use super::node::{enable_k3s, vms, wait_for_k3s};
use crate::cluster::power_cuts::machine::{BOOT_ID, COMMAND_TIMEOUT, POLL_INTERVAL, boot_id, wait_for_boot_id};
use crate::context::PhaseResult;

/// Runs a step's `action`, and follows the boots of its nodes if it counts those that fail.
pub(super) async fn with_followed_boots(
    step: &CurrentStep<'_>,
    action: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    // A recorded state has booted before the steps begin.
    let Some(failed_max) = step.plan.step.failed_boots_max().filter(|_| !step.plan.step.is_recorded()) else {
        return action.await;
    };
    let cx = step.steps.cx;
    let mut followed = Vec::new();
    for vm in vms(step)? {
        let rules = BootRules { failed_max, is_up: !step.steps.is_off(vm.name()), slowdown: cx.slowdown() };
        followed.push(cx.recorder.follow_boots(&vm, rules).await?);
    }

    let Err(mut failure) = action.await else { return Ok(()) };
    for boots in &followed {
        failure = boots.explain(failure).await;
    }
    Err(failure)
}

/// Runs the steps under `during` while the step's nodes may reboot or power off, and waits for those that have rebooted.
pub(super) async fn may_reboot(step: &CurrentStep<'_>) -> Result<(), Failure> {
    let guests = step.guests()?;
    let _reboots: Vec<_> = guests.iter().map(|guest| step.steps.lab.announce_reboot(guest.node())).collect();
    let before = &prepare(step, &guests).await?;
    let began = record::run_clock::now();
    Box::pin(step.execute_inner()).await?;

    let back = step.each_of(guests, "the node and its k3s to be up", |guest| async move {
        let id = tokio::select! {
            id = wait_for_boot_id(|| lasting_boot_id(step, guest), step.limit(POLL_INTERVAL)) => id,
            () = guest.until_off() => return Ok(PhaseResult::new((), "off")),
        };
        if before.contains(&id) {
            return Ok(PhaseResult::new((), "did not reboot"));
        }
        step.steps.cx.change_node(guest.node(), NodeChange::FreshStart(began));
        Box::pin(wait_for_k3s(step, guest)).await
    });
    back.await
}

/// Runs the steps under `during`, and waits until each of the step's nodes has rebooted and is up.
pub(super) async fn must_reboot(step: &CurrentStep<'_>) -> Result<(), Failure> {
    let before = &prepare(step, &step.guests()?).await?;
    let began = record::run_clock::now();
    Box::pin(step.execute_inner()).await?;

    // The time of the steps under `during` is over.
    let inner_ms: u64 = step.plan.during.iter().map(|inner| inner.deadline_ms).sum();
    let own_plan = StepPlan { deadline_ms: step.plan.deadline_ms.saturating_sub(inner_ms), ..step.plan.clone() };
    let step = &step.for_plan(&own_plan);
    let back = step.each_of(step.guests()?, "the node to reboot and k3s to start", |guest| async move {
        let new_id = async || boot_id(step.steps.cx, guest).await.filter(|id| !before.contains(id));
        wait_for_boot_id(new_id, step.limit(POLL_INTERVAL)).await;
        step.steps.cx.change_node(guest.node(), NodeChange::FreshStart(began));
        Box::pin(wait_for_k3s(step, guest)).await
    });
    back.await
}

/// Whether a step runs under a `node: must-reboot` of this node.
pub(super) fn is_reboot_required(step: &CurrentStep<'_>, node: &str) -> bool {
    let is_required = step.enclosing.iter().any(|outer| outer.action == Action::Node(NodeAction::MustReboot));
    is_required && step.steps.cx.recorder.boots_of(node).is_some()
}

/// Makes k3s start at the next boot, and returns the ids of the present boots.
async fn prepare(step: &CurrentStep<'_>, guests: &[&Guest]) -> Result<Vec<String>, Failure> {
    let prepared = try_join_all(guests.iter().map(async |guest| {
        enable_k3s(step, guest).await?;
        Ok(wait_for_boot_id(|| boot_id(step.steps.cx, guest), step.limit(POLL_INTERVAL)).await)
    }));
    step.guard.race("k3s to be enabled at boot", step.deadline(), prepared).await
}

/// The id of a node's boot, unless it is shutting down. It still answers then.
async fn lasting_boot_id(step: &CurrentStep<'_>, guest: &Guest) -> Option<String> {
    guest.exec_ok(&lasting_boot_id_script(), step.limit(COMMAND_TIMEOUT)).await.ok()?.stdout.plain_line().ok()
}

/// Lists the states in which a boot goes on, since systemd stops saying `stopping` late in a shutdown.
fn lasting_boot_id_script() -> String {
    let states = "initializing | starting | running | degraded | maintenance";
    format!("case $(systemctl is-system-running) in {states}) {BOOT_ID} ;; *) exit 1 ;; esac")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Whether the script prints an id if `systemctl` runs these commands.
    fn has_id(systemctl: &str) -> bool {
        let script = format!("systemctl() {{ {systemctl}; }}; {}", lasting_boot_id_script());
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(output.status.success(), !output.stdout.is_empty(), "{output:?}");
        output.status.success()
    }

    #[test]
    fn a_boot_lasts_only_while_systemd_says_so() {
        assert!(has_id("echo running"));
        assert!(has_id("echo degraded; return 1"));
        assert!(!has_id("echo stopping; return 1"));
        assert!(!has_id("echo unknown; return 1"));
        assert!(!has_id("echo Failed to connect to bus >&2; return 1"));
    }
}
