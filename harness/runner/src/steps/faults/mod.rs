//! Faults that last while the steps under `during` run. `receipt` takes each through its stages, and every other file
//! has one kind of fault.

mod receipt;

use model::scenario::steps::Fault;
use record::exit::Blame;
use record::failure::Failure;

use super::CurrentStep;
pub(super) use receipt::FaultPeriod;

pub(super) async fn run(step: &CurrentStep<'_>, fault: &Fault) -> Result<(), Failure> {
    // The futures are large. Boxing them means that only the one that runs takes memory.
    match fault {
        Fault::Unplug { nics, .. } => Box::pin(super::node::unplug(step, nics)).await,
        Fault::Slow(slow) => Box::pin(super::slow::slow(step, slow)).await,
        Fault::Partition { .. } | Fault::Drop { .. } | Fault::Mtu { .. } | Fault::SwitchOff { .. } => {
            Err(Failure::new(Blame::Harness, "TEMPORARY: network faults"))
        }
        Fault::Starve(_) | Fault::Pause | Fault::PowerCut | Fault::ClockJump(_) => {
            Err(Failure::new(Blame::Harness, "TEMPORARY: machine faults"))
        }
        Fault::SlowDisk { .. } | Fault::FullDisk(_) => Err(Failure::new(Blame::Harness, "TEMPORARY: disk faults")),
    }
}
