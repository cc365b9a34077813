//! Sets guests up for power cuts. Scenarios without one are left as they are.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use guest::{Guest, GuestError};
use k3s::paths::DROP_IN;
use model::plan::NodePlan;
use record::failure::Failure;

use crate::cluster::access::read_again;
use crate::cluster::k3s_unit::environment_path;
use crate::context::machines::sync_command;
use crate::context::{Context, DependsOn, guest_failure};

/// How long a guest may take, on hardware. It may have to write back much.
const PREPARE_MAX: Duration = Duration::from_secs(60);
const WANTS: &str = "/etc/systemd/system/multi-user.target.wants";

/// Makes the harness's own writes durable from now on, and lets all others stay at risk for as long as on hardware.
pub(crate) async fn guests(cx: &Context, guests: &BTreeMap<String, Guest>) -> Result<(), Failure> {
    if !cx.cuts_power() {
        return Ok(());
    }
    for (guest, node) in guests.values().filter_map(|guest| Some((guest, cx.plan.node(guest.node())?))) {
        guest.sync_own_writes(sync_command(node));
    }
    let scaled = try_join_all(guests.values().map(|guest| scale_writeback(cx, guest)));
    cx.guard.race("the nodes to be set up for power cuts", cx.limit(PREPARE_MAX), scaled).await.map(drop)
}

/// Like [`guests`] for a cluster that has formed, whose k3s must also start at boot.
pub(crate) async fn cluster(cx: &Context, all: &BTreeMap<String, Guest>) -> Result<(), Failure> {
    if !cx.cuts_power() {
        return Ok(());
    }
    guests(cx, all).await?;
    let enabled = cx.running_members().into_iter().filter_map(|node| Some(k3s_at_boot(cx, all.get(&node.name)?, node)));
    cx.guard.race("k3s to be enabled at boot", cx.limit(PREPARE_MAX), try_join_all(enabled)).await.map(drop)
}

/// Like [`cluster`] for a lab that has run steps without this, once. What they have written is synced.
pub(crate) async fn for_client(cx: &Context, all: &BTreeMap<String, Guest>) -> Result<(), Failure> {
    if !cx.cuts_power() || cx.is_prepared_for_cuts.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    cluster(cx, all).await?;
    let sync = async |guest: &Guest| {
        let synced = guest.exec_ok("sync", cx.limit(PREPARE_MAX)).await;
        synced.map_err(|error| guest_failure(DependsOn::Nothing, "failed to sync the disks", &error))
    };
    cx.guard.race("the disks to be synced", cx.limit(PREPARE_MAX), try_join_all(all.values().map(sync))).await.map(drop)
}

/// A slow guest does less work until its kernel writes back, which would hide bugs. This lasts until its next boot.
pub(crate) async fn scale_writeback(cx: &Context, guest: &Guest) -> Result<(), Failure> {
    let factor = cx.slowdown().round();
    if factor < 2.0 || !cx.cuts_power() {
        return Ok(());
    }
    let script = format!("factor={factor}\n{}", include_str!("writeback.sh"));
    let scaled =
        read_again(async || guest.exec_ok(&script, cx.limit(PREPARE_MAX)).await, GuestError::is_transient).await;
    scaled.map_err(|error| {
        guest_failure(DependsOn::Scenario, "failed to delay the writeback", &error).on(guest.node())
    })?;

    cx.changed(guest.node(), format!("multiplied the kernel's writeback times and ext4's commit interval by {factor}"));
    cx.add_caveat(&format!(
        "guests are {factor} times slower than hardware, so moments and writeback come that much later"
    ));
    Ok(())
}

/// Makes sure that a k3s which the harness has configured starts after a power cut.
pub(crate) async fn k3s_at_boot(cx: &Context, guest: &Guest, node: &NodePlan) -> Result<(), Failure> {
    // A frozen cluster may be that of a scenario which did not sync these.
    let environment = environment_path(node);
    let sync = sync_command(node);
    let mut script = format!("for file in {environment} {DROP_IN}; do [ ! -e $file ] || {sync} $file || exit; done");
    if node.own_image.is_none() {
        script += &format!("; {}", enable_command(node));
    }
    let enabled = guest.exec_ok(&script, cx.limit(PREPARE_MAX)).await;
    enabled.map(drop).map_err(|error| guest_failure(DependsOn::Nothing, "failed to enable k3s at boot", &error))
}

/// Enables k3s's unit, unless it is enabled: a sync commits the journal for other files too, which a power cut should lose.
pub(crate) fn enable_command(node: &NodePlan) -> String {
    let unit = &node.k3s_unit;
    format!("[ -L {WANTS}/{unit} ] || {{ systemctl add-wants --quiet multi-user.target {unit} && sync {WANTS}; }}")
}
