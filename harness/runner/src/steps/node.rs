//! The `node` step: reboots machines, and switches them off and on.
//!
//! To switch a node off, its VM is paused and reset while QEMU keeps running. Its memory is lost, but its disk and
//! switch ports remain. It boots when it is switched on.
//!
//! A node that left the cluster while it was off still starts k3s at boot, with its old cluster state. It boots with
//! its cables unplugged, so that it cannot rejoin before it is wiped. SSH uses a separate cable.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use guest::Guest;
use kvm::Vm;
use lab::boot_watch::BootWatch;
use lab::early_hang::hangs_in_firmware;
use model::plan::NodePlan;
use model::scenario::steps::NodeAction;
use record::exit::Blame;
use record::failure::Failure;
use serde_json::Value;

use super::faults::network::cables::{Cable, Cables};
use super::faults::network::slow_tc::slow_again;
use super::join_leave::wipe_node;
use super::k3s::{until_up, wait_for_kubelet, write_unit_env};
use super::script::retry_while_unreachable;
use super::{CurrentStep, Outcome};
use crate::context::{DependsOn, PhaseResult};

/// On hardware: the timeout for a short command, and the interval for polling a booting node.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REASON_MAX_BYTES: usize = 600;
/// How long to wait, on hardware, for QEMU to show a booting guest's network before connecting anyway.
const INTERFACE_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a user's own image may reboot in one step. A boot loader tries an update three times before it gives up.
const REBOOTS_MAX: usize = 6;
/// Prints an id that changes with every boot.
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// Reboots the nodes of the step, or switches them off or on; all at once.
pub(super) async fn node(step: &CurrentStep<'_>, action: NodeAction) -> Result<(), Failure> {
    let (guests, waits_for) = match action {
        NodeAction::Reboot => (step.guests()?, "the node to reboot and k3s to start"),
        NodeAction::Off => return Box::pin(super::faults::switch_off(step)).await,
        NodeAction::MayReboot => return Box::pin(may_reboot(step)).await,
        NodeAction::On => (machines(step)?, "the node to boot and k3s to start"),
    };
    let began = tokio::time::Instant::now();
    let booted = step.each_of(guests, waits_for, |guest| async move {
        let _reboot = step.steps.lab.map(|lab| lab.announce_reboot(guest.node()));
        if action == NodeAction::Reboot {
            Box::pin(reboot(step, guest)).await
        } else {
            Box::pin(switch_on(step, guest)).await
        }
    });
    let booted = booted.await;
    super::faults::complete_receipts(step, began).await;
    booted
}

/// Runs the steps under `during` while the step's nodes may reboot, and waits for those that have.
async fn may_reboot(step: &CurrentStep<'_>) -> Result<(), Failure> {
    let (guests, pause) = (step.guests()?, step.limit(POLL_INTERVAL));
    let _reboots: Vec<_> =
        guests.iter().filter_map(|guest| Some(step.steps.lab?.announce_reboot(guest.node()))).collect();
    let prepared = try_join_all(guests.iter().map(async |guest| {
        enable_k3s(step, guest).await?;
        Ok(wait_for_boot_id(|| boot_id(step, guest), pause).await)
    }));
    let before = &step.guard.race("k3s to be enabled at boot", step.deadline(), prepared).await?;
    Box::pin(step.execute_inner()).await?;
    let running = guests.into_iter().filter(|guest| !step.steps.is_off(guest.node())).collect();
    let back = step.each_of(running, "the node and its k3s to be up", |guest| async move {
        // A node that is shutting down still answers.
        let ask = format!("[ \"$(systemctl is-system-running)\" != stopping ] && {BOOT_ID}");
        let id = async || guest.exec_ok(&ask, step.limit(COMMAND_TIMEOUT)).await.ok()?.stdout.plain_line().ok();
        if before.contains(&wait_for_boot_id(id, pause).await) {
            return Ok(PhaseResult::new((), "did not reboot"));
        }
        slow_again(step, guest).await?;
        Box::pin(wait_for_k3s(step, guest)).await
    });
    back.await
}

/// The VMs of the step's nodes. Only the lab's owner has them.
pub(super) fn vms(step: &CurrentStep<'_>) -> Result<Vec<Arc<Vm>>, Failure> {
    step.nodes().into_iter().map(|node| vm(step, &node.name).cloned()).collect()
}

/// The guests of the step's nodes, which may be off. Only the lab's owner can switch them on or off.
pub(super) fn machines<'a>(step: &'a CurrentStep<'_>) -> Result<Vec<&'a Guest>, Failure> {
    let nodes = step.nodes().into_iter();
    nodes.map(|node| vm(step, &node.name).and_then(|_| step.guest_on_or_off(&node.name))).collect()
}

fn plan_of<'a>(step: &'a CurrentStep<'_>, guest: &Guest) -> Result<&'a NodePlan, Failure> {
    let node = step.steps.cx.plan.node(guest.node());
    node.ok_or_else(|| Failure::new(Blame::Harness, format!("the plan has no node {}", guest.node())))
}

/// Enables k3s's unit at boot, as on a real node; the image leaves that to the harness. Returns whether the node has a
/// k3s to start.
pub(super) async fn enable_k3s(step: &CurrentStep<'_>, guest: &Guest) -> Result<bool, Failure> {
    let node = plan_of(step, guest)?;
    if !step.is_member(node) {
        return Ok(false);
    }
    if node.installed.is_some() {
        let line = format!("systemctl is-enabled {}", node.k3s_unit);
        if guest.exec(&line, step.limit(COMMAND_TIMEOUT)).await.is_ok_and(|answer| !answer.success()) {
            let message = format!("{} is not enabled, so k3s would not start when {} boots", node.k3s_unit, node.name);
            return Err(Failure::product(message));
        }
        return Ok(true);
    }
    if node.own_image.is_some() {
        // The harness starts its unit when it sets the machine up again.
        return Ok(true);
    }
    // The symlink must reach the disk before the power is cut. Only its folder is synced, because other unsynced data
    // should be lost.
    let line = format!(
        "systemctl add-wants --quiet multi-user.target {} && sync /etc/systemd/system/multi-user.target.wants",
        node.k3s_unit
    );
    let enable = async || guest.exec_ok(&line, step.limit(COMMAND_TIMEOUT)).await;
    retry_while_unreachable(
        step,
        guest.node(),
        (DependsOn::Nothing, "failed to enable k3s at boot"),
        step.until,
        enable,
    )
    .await?;
    Ok(true)
}

pub(super) async fn boot_id(step: &CurrentStep<'_>, guest: &Guest) -> Option<String> {
    let output = guest.exec_ok(BOOT_ID, step.limit(COMMAND_TIMEOUT)).await.ok()?;
    output.stdout.plain_line().ok()
}

async fn reboot(step: &CurrentStep<'_>, guest: &Guest) -> Outcome {
    enable_k3s(step, guest).await?;
    // The reboot breaks the connection, so the result means nothing.
    let reboot = async { drop(guest.exec("systemctl reboot", step.limit(COMMAND_TIMEOUT)).await) };
    let rebooted = async {
        let rebooted = until_rebooted(|| boot_id(step, guest), reboot, step.limit(POLL_INTERVAL));
        super::shutdown::measure(step, plan_of(step, guest)?, rebooted).await
    };
    unless_stalled(step, guest, Box::pin(rebooted)).await?;
    slow_again(step, guest).await?;
    wait_for_k3s(step, guest).await
}

/// Runs `boot`, but fails as soon as the boot of a user's own image stalls. Only the lab's owner can see that.
async fn unless_stalled(
    step: &CurrentStep<'_>,
    guest: &Guest,
    boot: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let (Ok(vm), Some(_)) = (vm(step, guest.node()), &plan_of(step, guest)?.own_image) else { return boot.await };
    let watch = BootWatch::new(vm, step.steps.cx.slowdown(), REBOOTS_MAX).skip_output().await;
    tokio::select! {
        booted = boot => booted,
        failure = watch.until_stalled() => Err(failure),
    }
}

/// Reboots a node, and waits until it is back. `boot_id` returns `None` while the node does not respond.
async fn until_rebooted(boot_id: impl AsyncFn() -> Option<String>, reboot: impl Future<Output = ()>, pause: Duration) {
    // Without the old boot id, a response from the old boot would be mistaken for one from the new boot.
    let before = wait_for_boot_id(&boot_id, pause).await;
    reboot.await;
    while wait_for_boot_id(&boot_id, pause).await == before {
        tokio::time::sleep(pause).await;
    }
}

/// Polls a node for its boot id until it responds.
async fn wait_for_boot_id(boot_id: impl AsyncFn() -> Option<String>, pause: Duration) -> String {
    loop {
        if let Some(id) = boot_id().await {
            return id;
        }
        tokio::time::sleep(pause).await;
    }
}

/// Waits until k3s is up on a node that has booted, if the node is in the cluster.
async fn wait_for_k3s(step: &CurrentStep<'_>, guest: &Guest) -> Outcome {
    let node = plan_of(step, guest)?;
    if node.has_agent()
        && let Ok(why) =
            guest.exec_ok(&format!("cat {}", k3s::own_image::FAILED_PATH), step.limit(COMMAND_TIMEOUT)).await
    {
        let failure =
            Failure::new(Blame::Configuration, format!("failed to set {} up again after its boot", node.name));
        return Err(failure.because(why.stdout.tail(REASON_MAX_BYTES)));
    }
    if !step.is_member(node) {
        step.steps.mark_up(guest.node());
        return Ok(PhaseResult::new((), "booted"));
    }
    step.progress(Some(guest.node()), "booted; waiting for k3s");
    let ask = format!("systemctl is-active --quiet {}", node.k3s_unit);
    let up = async {
        while !guest.exec(&ask, step.limit(COMMAND_TIMEOUT)).await.is_ok_and(|answer| answer.success()) {
            tokio::time::sleep(step.limit(POLL_INTERVAL)).await;
        }
        wait_for_kubelet(step, node, Some(guest.node())).await
    };
    step.steps.cx.recorder.expect_k3s(guest.node(), &node.k3s_unit, 0);
    until_up(step, guest.node(), up).await?;
    Ok(PhaseResult::new((), "booted, k3s is up"))
}

/// The VM of a node. Only the lab's owner has it.
pub(super) fn vm<'a>(step: &CurrentStep<'a>, node: &str) -> Result<&'a Arc<Vm>, Failure> {
    step.steps.lab.and_then(|lab| lab.vm(node)).ok_or_else(|| {
        let message = format!("the VM of {node} is controlled by the process that owns the lab");
        Failure::new(Blame::Configuration, message).hint("this step only works in `harness run`")
    })
}

/// Sends a QMP command. Only the lab's owner can.
async fn ask_qemu(step: &CurrentStep<'_>, node: &str, command: &str, arguments: Value) -> Result<(), Failure> {
    let done = vm(step, node)?.execute(command, arguments).await;
    done.map(drop)
        .map_err(|error| Failure::from_error(Blame::Environment, format!("QEMU command {command} failed"), &error))
}

/// A booting guest. Dropping this allows connections to it again.
struct Booting<'a>(&'a Guest);

impl Drop for Booting<'_> {
    fn drop(&mut self) {
        self.0.switched_on();
    }
}

/// Boots a machine that is off, and waits until it responds.
async fn boot(step: &CurrentStep<'_>, guest: &Guest) -> Result<(), Failure> {
    let node = guest.node();
    let hangs = Box::pin(hangs_in_firmware(vm(step, node)?, step.steps.cx.slowdown_of(node)));
    tokio::select! {
        booted = unless_stalled(step, guest, Box::pin(power_on(step, guest))) => booted?,
        hang = hangs, if step.steps.is_off(node) => {
            let failure = Failure::environment("the machine hung before it read its disks").because(hang.to_string());
            return Err(failure.hint("run again; if this recurs, try another version of QEMU or of its firmware"));
        }
    }
    slow_again(step, guest).await
}

async fn power_on(step: &CurrentStep<'_>, guest: &Guest) -> Result<(), Failure> {
    let (vm, node) = (vm(step, guest.node())?, plan_of(step, guest)?);
    ask_qemu(step, guest.node(), "cont", Value::Null).await?;
    // The machine now counts as on, even if its k3s fails.
    step.steps.mark_switched_on(guest.node());
    let booting = Booting(guest);
    if !node.has_agent() {
        // If QEMU cannot report this, connect to the guest immediately.
        let _ = tokio::time::timeout(step.limit(INTERFACE_UP_TIMEOUT), vm.interface_up(&node.mgmt.interface)).await;
    }
    drop(booting);
    // The previous boot is gone, so any response comes from the new one.
    wait_for_boot_id(|| boot_id(step, guest), step.limit(POLL_INTERVAL)).await;
    Ok(())
}

pub(super) async fn switch_on(step: &CurrentStep<'_>, guest: &Guest) -> Outcome {
    let node = plan_of(step, guest)?;
    let starts_k3s = step.steps.starts_k3s(guest.node());
    if starts_k3s && !step.is_member(node) {
        return switch_on_clean(step, guest, node).await;
    }
    boot(step, guest).await?;
    if starts_k3s {
        // The server that it joined through may have left in the meantime.
        write_unit_env(step, node).await?;
    }
    wait_for_k3s(step, guest).await
}

/// Switches on a machine that left the cluster while it was off, and wipes its cluster state.
async fn switch_on_clean(step: &CurrentStep<'_>, guest: &Guest, node: &NodePlan) -> Outcome {
    let mut cables = Cables::new(step, node.nics.iter().map(|nic| Cable::new(&node.name, &nic.name)).collect())?;
    let cleaned = async {
        cables.pull(step).await?;
        boot(step, guest).await?;
        wipe_node(step, node).await
    };
    let cleaned = cleaned.await;
    let replugged = cables.plug_in(step).await;
    cleaned.and(replugged)?;
    Ok(PhaseResult::new((), "booted and wiped: the node left the cluster while powered off"))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use guest::testing::Sshd;
    use serde_json::json;
    use tokio::time::Instant;

    use super::*;
    use crate::steps::tests::Bench;

    #[tokio::test]
    async fn a_rebooting_guest_is_retried_until_the_deadline() {
        let (sshd, mut bench) = (Sshd::start(), Bench::new(json!([{"node": "reboot", "on": "server-1"}])).await);
        bench.add_hung_guest(&sshd).await;
        let steps = bench.steps();
        // Pause only now: the thread that writes the records uses real time.
        tokio::time::pause();
        let began = Instant::now();
        let failed = crate::steps::run(&steps, 1..=1, None).await.unwrap_err();
        assert_eq!(failed.blame, Blame::Environment, "{failed:?}");
        assert!(began.elapsed() > 5 * bench.cx.limit(COMMAND_TIMEOUT), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn reboot_waits_for_the_old_boot_id_first() {
        let answers = RefCell::new([None, Some("old"), Some("old"), None, Some("new"), Some("late")].into_iter());
        let asked_before = RefCell::new(None);
        let boot_id = async || answers.borrow_mut().next().unwrap().map(str::to_owned);
        let reboot = async { *asked_before.borrow_mut() = Some(answers.borrow().len()) };
        until_rebooted(boot_id, reboot, POLL_INTERVAL).await;
        assert_eq!((asked_before.into_inner(), answers.into_inner().len()), (Some(4), 1));
    }
}
