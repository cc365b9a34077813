//! Gives a machine the disks of a recorded state, so that it boots as after a power cut.

use std::sync::PoisonError;

use model::plan::NodePlan;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use record::recording::DiskState;
use support::text::{count_of, human_ms};

use super::capture::recorded_disks;
use crate::cluster::receipts::{Measured, Receipt};
use crate::context::Context;
use crate::context::recorded::StateToBoot;

/// Creates all files that the machine writes to, as the cut has left them.
pub(crate) async fn create_disks(state: &StateToBoot, node: &NodePlan) -> Result<(), Failure> {
    let vm = node.vm.clone();
    let folder = state.stored.path("");
    let DiskState { log_bytes, lost_write, .. } = state.state.clone();
    let failed = |error: &(dyn std::error::Error + 'static)| {
        Failure::from_error(Blame::Environment, "failed to build the disks of the recorded state", error)
    };

    blocking(move || {
        let logged = recorded_disks(&vm, &folder);
        for file in vm.state_files().iter().filter(|file| logged.iter().all(|(path, _)| path != *file)) {
            let recorded = folder.join(file.file_name().unwrap_or_default());
            images::file_system::copy(&recorded, file).map_err(|error| failed(&error))?;
        }
        for (index, ((path, disk), bytes)) in logged.iter().zip(log_bytes).enumerate() {
            let lost = lost_write.as_deref().filter(|lost| lost.disk == index);
            disk.build(bytes, lost, path).map_err(|error| failed(&error))?;
        }
        Ok(())
    })
    .await
}

/// Records the power cut, and has the evidence treat the boot that follows as one after a cut.
pub(crate) fn announce(cx: &Context, state: &StateToBoot, node: &NodePlan) {
    let receipt = cx.plan.recorded_step().map_or_else(|| Receipt::of_first_start(&node.name), Receipt::of_step);
    let time = human_ms(state.state.at_ms);
    let lost = state.state.lost_write.as_ref().map_or_else(String::new, |write| format!(" if a cache loses {write}"));
    let built = format!("built the disks of state {}, as a power cut after {time} leaves them{lost}", state.number);
    receipt.applied(cx, &built);
    let damaged = count_of(state.damaged_files().count(), "damaged file");
    receipt.effect(cx, &Measured::Yes(format!("they have {damaged}")));
    receipt.lifted(cx, &format!("switched on {}", node.name));

    cx.recorder.note_power_cut(&node.name, state.recording.place.clone());
    let disturbance = cx.recorder.announce_disturbance().by(format!("the power cut of {}", node.name));
    *state.disturbance.lock().unwrap_or_else(PoisonError::into_inner) = Some(disturbance);
}
