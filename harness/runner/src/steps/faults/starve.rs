//! `starve`: leaves machines only a share of one CPU each.

use std::sync::Arc;

use futures::future::join_all;
use kvm::{Starver, Vm};
use lab::qemu_failure;
use model::scenario::Share;
use record::failure::Failure;

use super::injection::{Injection, inject};
use crate::cluster::receipts::{Measured, per_node};
use crate::context::starvation::{describe, runs_freely};
use crate::steps::CurrentStep;
use crate::steps::node::vms;

pub(super) async fn run(step: &CurrentStep<'_>, share: Share) -> Result<(), Failure> {
    let (vms, names) = (vms(step)?, step.plan.nodes.join(", "));
    inject(step, Starve { share, names, vms, starvers: Vec::new() }).await
}

struct Starve {
    share: Share,
    names: String,
    vms: Vec<Arc<Vm>>,
    /// One for each VM. Dropping them lifts the fault, even if the step is cancelled.
    starvers: Vec<Starver>,
}

impl Injection for Starve {
    fn until_applied(&self) -> String {
        format!("{} to be starved", self.names)
    }

    fn until_lifted(&self) -> String {
        format!("{} to run freely", self.names)
    }

    async fn apply(&mut self, _: &CurrentStep<'_>) -> Result<String, Failure> {
        let starve =
            |vm: &Arc<Vm>| vm.starve(self.share.get()).map_err(|error| qemu_failure("starve", vm.name(), &error));
        self.starvers = self.vms.iter().map(starve).collect::<Result<_, _>>()?;
        Ok(format!("limited {} to {} of a CPU", self.names, self.share))
    }

    async fn effect(&mut self, _: &CurrentStep<'_>) -> Measured {
        let measure = |(vm, starver): (&Arc<Vm>, &Starver)| {
            let seen = starver.measure();
            let detail = describe(vm.name(), &seen);
            if seen.held_back.is_zero() { Measured::No(detail) } else { Measured::Yes(detail) }
        };
        per_node::any(self.vms.iter().zip(&self.starvers).map(measure).collect())
    }

    async fn lift(&mut self, _: &CurrentStep<'_>) -> Result<String, Failure> {
        self.starvers.clear();
        Ok(format!("removed the limit of {} from {}", self.share, self.names))
    }

    async fn recovery(&mut self, _: &CurrentStep<'_>) -> Measured {
        per_node::all(join_all(self.vms.iter().map(|vm| recovery(vm))).await)
    }
}

async fn recovery(vm: &Vm) -> Measured {
    if vm.is_starved() {
        return Measured::Unknown(format!("another fault still starves {}", vm.name()));
    }
    match runs_freely(vm).await {
        Ok(seen) => Measured::Yes(seen),
        Err(why) if vm.try_died().is_some() => Measured::Unknown(why),
        Err(why) => Measured::No(why),
    }
}
