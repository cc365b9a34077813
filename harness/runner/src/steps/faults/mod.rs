//! Faults that last while the steps under `during` run. `receipt` takes each through its stages, and every other file
//! has one kind of fault.

mod clock;
mod full_disk;
pub(super) mod network;
mod pause;
mod per_node;
mod power;
mod receipt;
mod slow_disk;
mod standstill;
mod starve;
mod uplink;

use model::plan::StepPlan;
use model::scenario::steps::{Action, Fault};
use record::failure::Failure;

use super::CurrentStep;
use crate::cluster::health::ActiveFaults;
pub(super) use pause::{check_is_not_paused, refuse_paused};
pub(super) use power::{OpenReceipt, complete_receipts, switch_off};
pub(super) use receipt::FaultPeriod;

pub(super) async fn run(step: &CurrentStep<'_>, fault: &Fault) -> Result<(), Failure> {
    // The futures are large. Boxing them means that only the one that runs takes memory.
    match fault {
        Fault::Unplug { nics, flap } => Box::pin(network::unplug::run(step, nics, *flap)).await,
        Fault::Slow(slow) => Box::pin(network::slow::run(step, slow)).await,
        Fault::Partition { direction, .. } => Box::pin(network::partition::run(step, *direction)).await,
        Fault::Drop { links, direction, only } => {
            Box::pin(network::drop_frames::run(step, links, *direction, *only)).await
        }
        Fault::Mtu { bytes, peers } => Box::pin(network::mtu::run(step, *bytes, peers.is_some())).await,
        Fault::SwitchOff { switches, forward_delay } => {
            Box::pin(network::switch_off::run(step, switches, *forward_delay)).await
        }
        Fault::UplinkOff => Box::pin(uplink::run(step)).await,
        Fault::Starve(share) => Box::pin(starve::run(step, *share)).await,
        Fault::Pause => Box::pin(pause::run(step)).await,
        Fault::PowerCut => Box::pin(power::run(step)).await,
        Fault::ClockJump(by) => Box::pin(clock::run(step, *by)).await,
        Fault::SlowDisk { sync_delay, iops } => Box::pin(slow_disk::run(step, *sync_delay, *iops)).await,
        Fault::FullDisk { path, free_mib } => Box::pin(full_disk::run(step, path.as_deref(), *free_mib)).await,
    }
}

/// The faults that enclose a step.
pub(super) fn active(step: &CurrentStep<'_>) -> ActiveFaults {
    fn encloses(outer: &StepPlan, inner: &StepPlan) -> bool {
        outer.during.iter().any(|one| one.label() == inner.label() || encloses(one, inner))
    }
    let (mut faults, mut level) = (ActiveFaults::default(), &step.steps.cx.plan.steps);
    while let Some(outer) = level.iter().find(|outer| encloses(outer, step.plan)) {
        level = &outer.during;
        let Action::Fault(fault) = &outer.step.action else { continue };
        faults.any = true;
        let is_disabling = match fault {
            Fault::Slow(_) | Fault::SlowDisk { .. } | Fault::UplinkOff => false,
            Fault::Unplug { flap: None, .. } | Fault::SwitchOff { .. } => network::dead_links(step).next().is_some(),
            _ => true,
        };
        faults.disabling = is_disabling.then(|| outer.step.name.clone()).or(faults.disabling);
    }
    faults
}
