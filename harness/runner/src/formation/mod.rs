//! The phases that start a lab and form its cluster.

mod blocked;
pub(crate) mod boot;
#[cfg(test)]
mod busybox_tests;
pub(crate) mod collect;
mod form;
mod formed_by;
mod identify;
pub mod image;
pub(crate) mod installer;
mod join;
pub(crate) mod network;
mod network_repair;
mod network_script;
mod new_disks;
mod node_disks;
mod own_image;
pub(crate) mod preflight;
mod primary;
mod sanitize;
mod way_in;
mod wrong_clock;

use std::collections::BTreeMap;
use std::sync::Arc;

use boot::{Disks, Seeds};
pub(crate) use formed_by::FormedBy;
use futures::future::join_all;
use guest::Guest;
use kvm::Vm;
use lab::Lab;
use lab::dhcp::Leases;
use lab::evidence::EvidencePump;
use model::plan::{NodePlan, Phase};
use model::scenario::WarmStart;
pub(crate) use new_disks::FromImage;
use record::exit::Blame;
use record::failure::Failure;

use crate::cluster::access::Access;
use crate::cluster::power_cuts;
use crate::context::ssh_keys::Keys;
use crate::context::{Context, registries};
use crate::k3s_binary::TestedK3s;
use crate::warm_start::lab_images::LabImages;
use crate::warm_start::{self, Warm};

/// What the machines of a run are started from.
pub(crate) struct Formation<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) disks: Disks<'a>,
    pub(crate) images: &'a LabImages,
    /// The k3s under test, to be installed on the nodes that boot the user's own image.
    pub(crate) k3s: &'a TestedK3s,
    pub(crate) keys: &'a Keys,
    /// The private addresses that the gateway to the internet lets guests reach.
    pub(crate) allowed: &'a [lab::uplink::AllowedRange],
    /// The frozen VMs that the run resumes or saves for later runs; `None` if it does neither.
    pub(crate) warm: Option<&'a mut Warm>,
}

impl Formation<'_> {
    /// Starts the switches and the machines, and waits until all nodes are as planned and reach each other.
    pub(crate) async fn start_machines(
        mut self,
        lab: &mut Lab,
        pump: &mut EvidencePump,
        guests: &mut BTreeMap<String, Guest>,
    ) -> Result<(), Failure> {
        let Self { cx, disks, images, keys, .. } = self;
        let leases = network::start_switches(cx, lab, self.allowed).await?;
        let mut seeds = Seeds::make(cx, keys, self.warm.as_deref())?;
        boot::create_disks(cx, disks, &seeds, self.warm.as_deref()).await?;
        seeds.list(cx, disks.folder).await?;
        if let Some(warm) = self.warm.as_deref_mut()
            && warm_start::load_or_give_up(cx, warm, lab, images, disks.tools).await?
        {
            boot::create_disks(cx, disks, &seeds, Some(warm)).await?;
        }
        let warm = self.warm.as_deref();
        for (node, _) in cx.plan.own_images().filter(|(node, _)| self.is_sanitized(node)) {
            cx.recorder.set_aside_early_k3s(&node.name);
        }
        // Each node is prepared as soon as it has booted. While others still boot, that costs no time.
        let prepare = |guest, vm| self.prepare_node(guest, vm, &seeds, &leases);
        boot::boot(cx, lab, pump, (&seeds, warm), guests, prepare).await?;
        cx.skip_if_left_out(Phase::Sanitize);
        if cx.state_to_boot.is_none() {
            network::check_paths(cx, guests).await?;
        }
        warm_start::freeze_at(None, cx, warm, lab, guests).await?;
        // Scenarios without power cuts may share a frozen cluster, so that is prepared only afterwards.
        if warm.is_none_or(|warm| warm.start() != WarmStart::Formed) {
            power_cuts::prepare::guests(cx, guests).await?;
        }
        Ok(())
    }

    /// Whether the sanitize phase cleans a node. Machines that were frozen when they had booted are cleaned again: their
    /// image may have started k3s just before.
    fn is_sanitized(&self, node: &NodePlan) -> bool {
        let is_formed = self.warm.as_deref().is_some_and(|warm| warm.resumed_from() == WarmStart::Formed);
        let keeps_state = is_formed || self.cx.state_to_boot.is_some();
        self.cx.plan.sanitizes(node) && !keeps_state
    }

    /// Prepares a node that has answered: checks its interfaces and its identity, and removes what an earlier k3s has
    /// left. Both are done at the same time: a guest that shows its seed's host key is one of this lab's, and a k3s that
    /// its image has started is best stopped at once. On a helper, what the image has started is left alone: it may be
    /// the cluster's datastore.
    async fn prepare_node(&self, guest: Guest, vm: Arc<Vm>, seeds: &Seeds, leases: &[Leases]) -> Result<(), Failure> {
        let cx = self.cx;
        let name = guest.node();
        let resumed_from = self.warm.as_deref().map_or(WarmStart::No, Warm::resumed_from);
        let node =
            cx.plan.node(name).ok_or_else(|| Failure::new(Blame::Harness, format!("the plan has no node {name}")))?;
        let expected = identify::Identity { seed: seeds.node(name)?.id.clone(), image: self.images.id_on(node) };
        // A frozen guest has its addresses, and renews their leases when it is time.
        let leases = if resumed_from == WarmStart::No { leases } else { &[] };
        let check = async {
            // As after any power cut, what the machine comes up with is for the steps to judge.
            if cx.state_to_boot.is_some() {
                return power_cuts::machine::set_up_again(cx, &guest, node).await;
            }
            let who = network::check_interfaces(cx, &guest, node, leases, nics_up(&vm, node)).await?;
            identify::identify(cx, &who, node, &expected).await
        };
        let clean = async { if self.is_sanitized(node) { sanitize::sanitize(cx, &guest).await } else { Ok(()) } };
        if node.own_image.is_some() {
            clean.await?;
            let k3s = self.k3s;
            let is_shared = self.warm.is_some();
            own_image::OwnMachine { cx, guest: &guest, node, k3s, identity: &expected, is_shared }
                .set_up(check)
                .await?;
            return registries::serve(cx, guest.clone()).await;
        }
        tokio::try_join!(check, clean, registries::serve(cx, guest.clone())).map(drop)
    }
}

/// Forms the cluster, or resumes one that was frozen. Returns its credentials; `None` if the scenario has no cluster.
async fn form_or_resume(
    cx: &Context,
    warm: Option<&Warm>,
    lab: &Lab,
    guests: &BTreeMap<String, Guest>,
) -> Result<Option<Arc<Access>>, Failure> {
    if cx.plan.members().next().is_none() {
        for phase in [Phase::Primary, Phase::Prewarm, Phase::Join, Phase::Settle, Phase::Verify] {
            cx.skip(phase, "the scenario has no cluster");
        }
        return Ok(None);
    }
    if let Some(formed) = warm.filter(|warm| warm.resumed_from() == WarmStart::Formed) {
        return match Box::pin(warm_start::resume(cx, formed, guests)).await {
            Ok(access) => power_cuts::prepare::cluster(cx, guests).await.map(|()| Some(access)),
            Err(failure) => Err(warm_start::discard_frozen(cx, warm, failure).await),
        };
    }
    let access = match Box::pin(form::form(cx, lab, guests)).await {
        Ok(access) => access,
        Err(failure) => return Err(explain(cx, guests, failure).await),
    };
    warm_start::freeze_at(Some(&access), cx, warm, lab, guests).await?;
    power_cuts::prepare::cluster(cx, guests).await?;
    Ok(Some(access))
}

/// Adds what has kept a cluster from forming to a failure, if the machines show that.
async fn explain(cx: &Context, guests: &BTreeMap<String, Guest>, failure: Failure) -> Failure {
    let failure = Box::pin(installer::explain(cx, guests, failure)).await;
    Box::pin(blocked::explain(cx, guests, failure)).await
}

/// Completes when the guest has brought up all of its plugged-in NICs.
async fn nics_up(vm: &Vm, node: &NodePlan) {
    // With an agent, nothing needs the management NIC.
    let is_needed = |mac| !node.has_agent() || mac != node.mgmt.mac;
    let plugged = node.vm.nics.iter().filter(|nic| !nic.unplugged && is_needed(nic.mac));
    // An error only means that QEMU cannot report the state, which is no reason to wait.
    join_all(plugged.map(|nic| vm.interface_up(&nic.id))).await;
}
