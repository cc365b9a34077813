//! The one sequence that cuts the power of machines, and the measurements for its receipt.
//!
//! A machine's VM is paused and reset while QEMU keeps running. Its memory is lost, but its disk and switch ports remain.

use std::time::Duration;

use futures::future::join_all;
use lab::qemu_failure;
use record::failure::Failure;
use serde_json::Value;

use super::machine::Machine;
use crate::cluster::receipts::standstill::Standstill;
use crate::cluster::receipts::{Measured, per_node};

/// How much of a boot id a receipt shows.
const BOOT_ID_CHARS: usize = 8;

/// What was measured when machines lost their power.
pub(crate) struct Cut {
    /// When QEMU stopped the last of them, in microseconds on the host's clock.
    pub(crate) stopped_at_us: Option<u64>,
    /// Whether they are down.
    pub(crate) effect: Measured,
}

/// Cuts the power of machines at the same moment. `place` is what cuts it: `step 2`. `on_stop` is called for each
/// machine as soon as it has stopped, before anything notices the loss of its connections.
pub(crate) async fn cut(machines: &[Machine<'_>], place: &str, on_stop: impl Fn(&Machine<'_>)) -> Result<Cut, Failure> {
    let cuts = join_all(machines.iter().map(|machine| cut_one(machine, place, &on_stop))).await;
    let cuts: Vec<_> = cuts.into_iter().collect::<Result<_, _>>()?;

    let mut seen = join_all(cuts.iter().map(|(_, standstill)| standstill.measure())).await;
    let times_us: Vec<u64> = cuts.iter().filter_map(|(stopped_at_us, _)| *stopped_at_us).collect();
    let last_us = times_us.iter().max().copied();
    if let (2.., Some(first_us), Some(last_us)) = (times_us.len(), times_us.iter().min(), last_us) {
        let spread_ms = Duration::from_micros(last_us - first_us).as_secs_f64() * 1000.0;
        seen.insert(0, Measured::Yes(format!("{} machines stopped within {spread_ms:.1} ms", times_us.len())));
    }
    Ok(Cut { stopped_at_us: last_us, effect: per_node::all(seen) })
}

async fn cut_one(
    machine: &Machine<'_>,
    place: &str,
    on_stop: impl Fn(&Machine<'_>),
) -> Result<(Option<u64>, Standstill), Failure> {
    let Machine { cx, node, guest, vm } = *machine;
    let failed = |doing, error| qemu_failure(doing, vm.name(), &error).on(&node.name);

    let stopped_at_us = vm.stop_vcpus().await.map_err(|error| failed("switch off", error))?;
    cx.recorder.note_power_cut(&node.name, place.to_owned());
    on_stop(machine);

    vm.execute("system_reset", Value::Null).await.map_err(|error| failed("reset", error))?;
    guest.switched_off().await;
    Ok((stopped_at_us, Standstill::begin(vm).await?))
}

/// Measures that a machine runs again with a new boot id. An id is `None` if the machine did not respond.
pub(crate) fn has_booted(node: &str, old_id: Option<&str>, new_id: Option<&str>) -> Measured {
    let short = |id: &str| id.chars().take(BOOT_ID_CHARS).collect::<String>();
    match (old_id, new_id) {
        (Some(old), Some(new)) if old == new => Measured::No(format!("{node} still has boot id {}", short(old))),
        (Some(old), Some(new)) => Measured::Yes(format!("{node} has boot id {}, was {}", short(new), short(old))),
        (None, Some(new)) => Measured::Yes(format!("{node} responds again, with boot id {}", short(new))),
        (_, None) => Measured::Unknown(format!("{node} does not respond")),
    }
}
