//! The `node` and `unplug` steps: reboot machines, switch them off and on, and unplug their cables.
//!
//! To switch a node off, its VM is paused and reset while QEMU keeps running. Its memory is lost, but its disk and
//! switch ports remain. It boots when it is switched on.
//!
//! A node that left the cluster while it was off still starts k3s at boot, with its old cluster state. It boots with
//! its cables unplugged, so that it cannot rejoin before it is wiped. SSH uses a separate cable.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use guest::Guest;
use kvm::Vm;
use lab::boot_watch::BootWatch;
use model::plan::NodePlan;
use model::scenario::steps::NodeAction;
use record::exit::Blame;
use record::failure::Failure;
use serde_json::{Value, json};
use support::text::{human_ms, millis};
use tokio::time::Instant;

use super::join_leave::wipe_node;
use super::k3s::{names, until_up, wait_for_kubelet, write_unit_env};
use super::script::retry_while_unreachable;
use super::slow::slow_again;
use super::{CurrentStep, Outcome, link_state, lock, part};
use crate::context::changes::Down;
use crate::context::{Limits, PhaseResult};

/// On hardware: the timeout for a short command, and the interval for polling a booting node.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait, on hardware, for QEMU to show a booting guest's network before connecting anyway.
const INTERFACE_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a guest may take, on hardware, to notice a cable. A profile's bond checks its links at least once a second.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a user's own image may reboot in one step. A boot loader tries an update three times before it gives up.
const REBOOTS_MAX: usize = 6;
/// Prints an id that changes with every boot.
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// Reboots the nodes of the step, or switches them off or on; all at once.
pub(super) async fn node(step: &CurrentStep<'_>, action: NodeAction) -> Result<(), Failure> {
    let waits_for = match action {
        NodeAction::Reboot => "the node to reboot and k3s to start",
        NodeAction::Off => "the node to switch off",
        NodeAction::On => "the node to boot and k3s to start",
    };
    let guests = match action {
        NodeAction::Reboot => step.guests()?,
        NodeAction::Off | NodeAction::On => machines(step)?,
    };
    step.each_of(guests, waits_for, |guest| async move {
        let _reboot = step.steps.lab.map(|lab| lab.announce_reboot(guest.node()));
        match action {
            NodeAction::Reboot => Box::pin(reboot(step, guest)).await,
            NodeAction::Off => switch_off(step, guest).await,
            NodeAction::On => Box::pin(switch_on(step, guest)).await,
        }
    })
    .await
}

/// The guests of the step's nodes, which may be off. Only the lab's owner can switch them on or off.
fn machines<'a>(step: &'a CurrentStep<'_>) -> Result<Vec<&'a Guest>, Failure> {
    let nodes = step.nodes().into_iter();
    nodes.map(|node| vm(step, &node.name).and_then(|_| step.guest_on_or_off(&node.name))).collect()
}

fn plan_of<'a>(step: &'a CurrentStep<'_>, guest: &Guest) -> Result<&'a NodePlan, Failure> {
    let node = step.steps.cx.plan.node(guest.node());
    node.ok_or_else(|| Failure::new(Blame::Harness, format!("the plan has no node {}", guest.node())))
}

/// Enables k3s's unit at boot, as on a real node; the image leaves that to the harness. Returns whether the node has a
/// k3s to start.
async fn enable_k3s(step: &CurrentStep<'_>, guest: &Guest) -> Result<bool, Failure> {
    let node = plan_of(step, guest)?;
    if !step.is_member(node) {
        return Ok(false);
    }
    if node.own_image.is_some() {
        // Its unit was enabled when it was set up, possibly in another folder.
        return Ok(true);
    }
    // The symlink must reach the disk before the power is cut. Only its folder is synced, because other unsynced data
    // should be lost.
    let line = format!(
        "systemctl add-wants --quiet multi-user.target {} && sync /etc/systemd/system/multi-user.target.wants",
        node.k3s_unit
    );
    let enable = async || guest.exec_ok(&line, step.limit(COMMAND_TIMEOUT)).await;
    retry_while_unreachable(step, guest.node(), "failed to enable k3s at boot", step.until, enable).await?;
    Ok(true)
}

async fn boot_id(step: &CurrentStep<'_>, guest: &Guest) -> Option<String> {
    let output = guest.exec_ok(BOOT_ID, step.limit(COMMAND_TIMEOUT)).await.ok()?;
    output.stdout.plain_line().ok()
}

async fn reboot(step: &CurrentStep<'_>, guest: &Guest) -> Outcome {
    enable_k3s(step, guest).await?;
    // The reboot breaks the connection, so the result means nothing.
    let reboot = async { drop(guest.exec("systemctl reboot", step.limit(COMMAND_TIMEOUT)).await) };
    let rebooted = async {
        until_rebooted(|| boot_id(step, guest), reboot, step.limit(POLL_INTERVAL)).await;
        Ok(())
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
fn vm<'a>(step: &CurrentStep<'a>, node: &str) -> Result<&'a Arc<Vm>, Failure> {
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

async fn switch_off(step: &CurrentStep<'_>, guest: &Guest) -> Outcome {
    let node = guest.node();
    if step.steps.is_off(node) {
        return Ok(PhaseResult::new((), "already off"));
    }
    let starts_k3s = enable_k3s(step, guest).await?;
    // The machine is paused before it is reset, so that nothing runs on it from now on.
    ask_qemu(step, node, "stop", Value::Null).await?;
    ask_qemu(step, node, "system_reset", Value::Null).await?;
    step.steps.mark_down(node, Down::Off { starts_k3s });
    guest.switched_off().await;
    Ok(PhaseResult::new((), "off"))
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
    unless_stalled(step, guest, Box::pin(power_on(step, guest))).await?;
    slow_again(step, guest).await
}

async fn power_on(step: &CurrentStep<'_>, guest: &Guest) -> Result<(), Failure> {
    let (vm, interface) = (vm(step, guest.node())?, &plan_of(step, guest)?.mgmt.interface);
    ask_qemu(step, guest.node(), "cont", Value::Null).await?;
    // The machine now counts as on, even if its k3s fails.
    step.steps.mark_switched_on(guest.node());
    let booting = Booting(guest);
    // If QEMU cannot report this, connect to the guest immediately.
    let _ = tokio::time::timeout(step.limit(INTERFACE_UP_TIMEOUT), vm.interface_up(interface)).await;
    drop(booting);
    // The previous boot is gone, so any response comes from the new one.
    wait_for_boot_id(|| boot_id(step, guest), step.limit(POLL_INTERVAL)).await;
    Ok(())
}

async fn switch_on(step: &CurrentStep<'_>, guest: &Guest) -> Outcome {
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
    let plugged = node.vm.nics.iter().filter(|nic| !nic.unplugged && node.nics.iter().any(|own| own.name == nic.id));
    let cables: Vec<&str> = plugged.map(|nic| nic.id.as_str()).collect();
    let cleaned = async {
        plug(step, &node.name, &cables, false).await?;
        boot(step, guest).await?;
        wipe_node(step, node).await
    };
    let cleaned = cleaned.await;
    let replugged = plug(step, &node.name, &cables, true).await;
    cleaned.and(replugged)?;
    Ok(PhaseResult::new((), "booted and wiped: the node left the cluster while powered off"))
}

/// Unplugs the cables, runs the steps under `during`, and plugs the cables back in, even after a failure.
pub(super) async fn unplug(step: &CurrentStep<'_>, nics: &[String]) -> Result<(), Failure> {
    let ended = match set_links(step, nics, false).await {
        Ok(()) => {
            lock(&step.steps.unplugged).extend(step.plan.nodes.iter().cloned());
            step.execute_inner().await
        }
        // Cables of other nodes may have been unplugged anyway.
        failed => failed,
    };
    let replugged = set_links(&step.for_revert(), nics, true).await;
    lock(&step.steps.unplugged).retain(|node| !step.plan.nodes.contains(node));
    ended.and(replugged)
}

/// Plugs or unplugs cables of a node.
async fn plug(step: &CurrentStep<'_>, node: &str, nics: &[impl AsRef<str>], up: bool) -> Result<(), Failure> {
    for nic in nics {
        ask_qemu(step, node, "set_link", json!({ "name": nic.as_ref(), "up": up })).await?;
    }
    Ok(())
}

/// Plugs or unplugs the NICs on every node of the step, and waits until the guests have noticed.
async fn set_links(step: &CurrentStep<'_>, nics: &[String], up: bool) -> Result<(), Failure> {
    let state = if up { "plugged back in" } else { "unplugged" };
    let cables = format!("{} on {}", nics.join(", "), names(&step.nodes()));
    let set = join_all(step.nodes().into_iter().map(|node| plug(step, &node.name, nics, up)));
    let work = async {
        set.await.into_iter().collect::<Result<(), _>>()?;
        join_all(step.nodes().into_iter().map(|node| until_noticed(step, &node.name, nics, up))).await;
        Ok(PhaseResult::new((), format!("{cables} {state}")))
    };
    // The step's own deadline is that of the steps under `during`, which may be shorter than this wait.
    let (deadline, grace) = (step.deadline(), step.limit(NOTICE_TIMEOUT));
    let limits = Limits { guard: &step.guard, deadline, grace, tests: None };
    step.steps.cx.part(part(step.plan, None), limits, format!("{cables} to be {state}"), work).await
}

/// Waits until a running guest and its bond have noticed that links are up or down. If they do not, this only warns: the
/// scenario may be about a guest that hangs, or a bond that does not monitor its links.
async fn until_noticed(step: &CurrentStep<'_>, node: &str, nics: &[String], up: bool) {
    let Some(guest) = step.guest(node).ok().filter(|_| !step.has_lost(node)) else { return };
    let limit = step.limit(NOTICE_TIMEOUT);
    let script = link_state::wait_script(link_state::INTERFACES, nics, up, limit);
    let wait = async || guest.exec_ok(&script, limit).await;
    if retry_while_unreachable(step, node, "failed to check the links", Instant::now() + limit, wait).await.is_err() {
        let (nics, state, waited) = (nics.join(", "), if up { "up" } else { "down" }, human_ms(millis(limit)));
        step.steps.cx.sink.warn(format!("{node} did not report {nics} as {state} within {waited}; continuing anyway"));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use guest::testing::Sshd;

    use super::*;
    use crate::steps::tests::Bench;

    #[tokio::test]
    async fn a_rebooting_guest_is_retried_until_the_deadline() {
        let (sshd, mut bench) = (Sshd::start(), Bench::new(json!([{"node": "reboot", "on": "server-1"}])).await);
        let guest = Guest::unconnected(sshd.target());
        // The guest stops responding.
        guest.switched_off().await;
        bench.guests.insert("server-1".to_owned(), guest);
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
