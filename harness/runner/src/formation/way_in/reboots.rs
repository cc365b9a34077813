//! Keeps a user's own image reachable over its reboots, whoever causes them. These tasks end with the VM.

use guest::AgentGateway;
use kvm::{Vm, VmEvent};
use lab::boot_watch::BootWatch;
use record::failure::Failure;
use tokio::sync::broadcast::{self, error::RecvError};

use super::logins::Logins;
use super::search::{Doors, until_reset};
use super::{Entrance, Way};

/// Waits until the VM is reset. Returns `false` if it has ended instead.
async fn next_reset(events: &mut broadcast::Receiver<VmEvent>) -> bool {
    loop {
        match events.recv().await {
            Ok(VmEvent::Reset { .. }) => return true,
            Ok(VmEvent::Exited(_)) | Err(RecvError::Closed) => return false,
            Ok(_) | Err(RecvError::Lagged(_)) => {}
        }
    }
}

/// Without this, commands would wait until the gateway misses the agent.
pub(super) fn drop_connections_at_resets(vm: &Vm, gateway: AgentGateway) {
    let mut events = vm.events();
    tokio::spawn(async move {
        while next_reset(&mut events).await {
            gateway.reset();
        }
    });
}

/// If `way` is a login, repeats it at each boot in which the agent does not start by itself: the image may have
/// discarded its unit.
pub(super) async fn log_in_at_every_boot(
    entrance: &Entrance<'_>,
    gateway: AgentGateway,
    way: Way,
) -> Result<(), Failure> {
    if !Way::LOGINS.contains(&way) {
        return Ok(());
    }
    let (doors, mut events) = (Doors::of(entrance).await?, entrance.vm.events());
    let (log, arch, slowdown) = (entrance.node.vm.console_log.clone(), entrance.node.vm.arch, entrance.cx.slowdown());
    tokio::spawn(async move {
        let mut is_running = next_reset(&mut events).await;
        while is_running {
            let logins = Logins::new(&doors.account, arch, slowdown);
            let mut console =
                BootWatch::of(log.clone(), events.resubscribe(), slowdown, usize::MAX).skip_output().await;
            let booted = async {
                // A boot that stalls is reported by the step that waits for it.
                tokio::select! {
                    () = async { gateway.answers().await; logins.finish().await } => {}
                    _ = until_reset(&mut console, &logins) => {}
                    () = async { doors.try_way(way, &logins).await; std::future::pending().await } => {}
                }
                std::future::pending().await
            };
            is_running = tokio::select! {
                is_running = next_reset(&mut events) => is_running,
                never = booted => never,
            };
        }
    });
    Ok(())
}
