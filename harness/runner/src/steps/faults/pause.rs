//! `node: pause`: stops the vCPUs of machines, which keep their memory.
//!
//! A paused guest's clocks stand still. The lab has no time service that would correct that, so the harness steps the
//! time of day forward when the guest runs again.

use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use jiff::SignedDuration;
use kvm::Vm;
use lab::qemu_failure;
use model::scenario::steps::{Action, K3sAction};
use record::exit::Blame;
use record::failure::Failure;
use serde_json::Value;

use super::clock::OldClock;
use super::injection::{Injection, inject};
use super::network::lacp::Aggregated;
use crate::cluster::receipts::judge::KeptBy;
use crate::cluster::receipts::standstill::Standstill;
use crate::cluster::receipts::{Measured, per_node};
use crate::steps::CurrentStep;
use crate::steps::node::vms;
use crate::steps::reach::{Unreachable, UnreachableNodes};

pub(super) async fn run(step: &CurrentStep<'_>) -> Result<(), Failure> {
    let vms = vms(step)?;
    step.guests()?;
    let bonds = Aggregated::now(step, |node, _| step.plan.nodes.iter().any(|paused| paused == node));
    let paused = Some(step.steps.mark_unreachable(&step.plan.nodes, Unreachable::Entirely));
    let names = step.plan.nodes.join(", ");
    inject(step, Pause { names, vms, clocks: Vec::new(), standstills: Vec::new(), paused, bonds }).await
}

/// Refuses a step that would take a paused machine for one that is off, and so boot it or remove it from the cluster.
/// A scenario is checked for that when it is loaded, unless saved values select its nodes.
pub(in crate::steps) fn refuse_paused(step: &CurrentStep<'_>) -> Result<(), Failure> {
    let affected = match &step.plan.step.action {
        Action::K3s(k3s) if k3s.action == K3sAction::Restore => step.steps.cx.members(),
        Action::K3s(_) | Action::Node(_) => step.nodes(),
        _ => return Ok(()),
    };
    affected.into_iter().try_for_each(|node| check_is_not_paused(step, &node.name))
}

pub(in crate::steps) fn check_is_not_paused(step: &CurrentStep<'_>, node: &str) -> Result<(), Failure> {
    if !step.steps.cx.node(node).is_paused() || step.expects_fault_on(node) {
        return Ok(());
    }
    Err(Failure::new(Blame::Configuration, format!("{node} is paused")).hint("move this step after `node: pause`"))
}

struct Pause<'a> {
    names: String,
    vms: Vec<Arc<Vm>>,
    /// One for each VM; empty as long as none may have been stopped.
    clocks: Vec<OldClock>,
    standstills: Vec<Standstill>,
    /// `None` once the machines run again.
    paused: Option<UnreachableNodes<'a>>,
    /// LACP takes the members of a silent machine out of their bonds.
    bonds: Aggregated,
}

impl Injection for Pause<'_> {
    const KEPT_BY: KeptBy = KeptBy::Guest;
    const DEPENDS_ON_GUESTS: bool = false;

    fn until_applied(&self) -> String {
        format!("{} to pause", self.names)
    }

    fn until_lifted(&self) -> String {
        format!("{} to resume", self.names)
    }

    async fn apply(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        let guests = self.vms.iter().map(|vm| step.guest_on_or_off(vm.name())).collect::<Result<Vec<_>, _>>()?;
        self.clocks = try_join_all(guests.into_iter().map(OldClock::read)).await?;
        let pauses = self.vms.iter().zip(&self.clocks).map(|(vm, clock)| async move {
            vm.stop_vcpus().await.map_err(|error| qemu_failure("pause", vm.name(), &error))?;
            step.steps.cx.recorder.note_paused(vm.name());
            // The connection would time out, and every new one would wait in QEMU.
            clock.guest.switched_off().await;
            Standstill::begin(vm).await
        });
        self.standstills = join_all(pauses).await.into_iter().collect::<Result<_, _>>()?;
        Ok(format!("paused {}", self.names))
    }

    async fn effect(&mut self, _: &CurrentStep<'_>) -> Measured {
        per_node::all(join_all(self.standstills.iter().map(Standstill::measure)).await)
    }

    async fn lift(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        let recorder = &step.steps.cx.recorder;
        let _setting = recorder.announce_setting_of_clocks();
        let resumes = self.vms.iter().take(self.clocks.len()).map(|vm| async move {
            vm.execute("cont", Value::Null).await.map(drop).map_err(|error| qemu_failure("resume", vm.name(), &error))
        });
        let resumed = join_all(resumes).await;
        // The journals wait for this measurement, which places their next lines after the pause.
        recorder.measure_clocks_at_once();
        self.clocks.iter().for_each(|clock| clock.guest.switched_on());
        resumed.into_iter().collect::<Result<(), _>>()?;
        let running = self.clocks.iter().filter(|clock| !step.has_lost(clock.guest.node()));
        let set = join_all(running.map(|clock| clock.set(SignedDuration::ZERO))).await;
        set.into_iter().collect::<Result<(), _>>()?;
        drop(self.paused.take());
        let bonds = self.bonds.until_back(step).await;
        Ok(format!("resumed {}, and stepped the clock forward{bonds}", self.names))
    }

    async fn recovery(&mut self, step: &CurrentStep<'_>) -> Measured {
        let restored = self.clocks.iter().map(|clock| async move {
            if step.has_lost(clock.guest.node()) {
                return Measured::Unknown(format!("{} is not running", clock.guest.node()));
            }
            clock.is_restored().await
        });
        per_node::all(join_all(restored).await)
    }
}
