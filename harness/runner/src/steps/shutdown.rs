//! Measures how long a node takes to shut down before it reboots.

use std::time::Duration;

use kvm::VmEvent;
use model::plan::NodePlan;
use record::failure::Failure;
use support::text::{human_ms, millis};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use super::CurrentStep;

/// `DefaultTimeoutStopSec` of the recipe `debian-k3s`.
const SHORT_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits for `reboot`, and measures the time until the machine resets. Only the lab's owner can see that.
///
/// # Errors
/// That has taken longer than the step's `shutdown_max`.
pub(super) async fn measure(
    step: &CurrentStep<'_>,
    node: &NodePlan,
    reboot: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let vm = super::node::vm(step, &node.name);
    if vm.is_err() && step.plan.step.text().shutdown_max.is_none() {
        reboot.await;
        return Ok(());
    }
    let (mut events, began) = (vm?.events(), Instant::now());
    let reset = async { while !matches!(events.recv().await, Ok(VmEvent::Reset { .. }) | Err(RecvError::Closed)) {} };
    tokio::pin!(reboot);
    let took = tokio::select! {
        () = reset => {
            let took = began.elapsed();
            reboot.await;
            took
        }
        // With kexec there is no reset, so the boot counts too.
        () = &mut reboot => began.elapsed(),
    };
    let seen = format!("{} took {} to shut down", node.name, human_ms(millis(took)));
    step.progress(Some(&node.name), &seen);
    if took >= SHORT_STOP_TIMEOUT && node.own_image.is_none() && !node.debian_defaults {
        step.steps.cx.add_warning(&format!(
            "{seen}; `debian-k3s` kills what still runs after 20 s, but Debian waits 90 s: \
             set `debian_defaults: true` to test that"
        ));
    }
    match step.plan.step.text().shutdown_max.filter(|most| took > most.get()) {
        Some(most) => Err(Failure::product(format!("{seen}, expected at most {most}"))
            .hint("systemd waits for every process that ignores SIGTERM, also in containers")),
        None => Ok(()),
    }
}
