//! Gives a machine new disks in the middle of a run, and takes it through its first boot again.

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use lab::OwnedTools;
use model::plan::NodePlan;
use record::exit::Blame;
use record::failure::Failure;

use super::boot::Seeds;
use super::identify::Identity;
use super::own_image::OwnMachine;
use super::{StartFrom, node_disks, sanitize, way_in};
use crate::cluster::power_cuts::machine::Machine;
use crate::context::ssh_keys::Keys;
use crate::k3s_binary::TestedK3s;
use crate::steps::NewDisks;
use crate::warm_start::lab_images::LabImages;

/// What the machines of a run were made from.
pub(crate) struct FromImage<'a> {
    /// The nodes as they were planned, without what an installer has set up since.
    pub(crate) nodes: Vec<NodePlan>,
    pub(crate) images: &'a LabImages,
    /// A thawed lab no longer has it.
    pub(crate) k3s: Option<&'a TestedK3s>,
    pub(crate) keys: &'a Keys,
    pub(crate) tools: &'a OwnedTools,
    pub(crate) start: &'a StartFrom,
}

impl FromImage<'_> {
    async fn create_disks(&self, node: &NodePlan) -> Result<(), Failure> {
        node_disks::create_disks(node, self.tools).await?;
        way_in::create_disks(node, &self.keys.client, self.tools).await
    }

    async fn first_boot(&self, Machine { cx, guest, vm, .. }: Machine<'_>) -> Result<(), Failure> {
        let name = guest.node();
        let node = self.nodes.iter().find(|node| node.name == name);
        let node = node.ok_or_else(|| Failure::new(Blame::Harness, format!("the plan has no node {name}")))?;
        if node.own_image.is_some() {
            way_in::finish_first_boot(Machine { cx, node, guest, vm }).await?;
        }
        if cx.plan.sanitizes(node) {
            sanitize::sanitize(cx, guest).await?;
        }
        if node.own_image.is_none() {
            return Ok(());
        }

        let seed = Seeds::make(cx, self.keys, self.start)?.node(name)?.id.clone();
        let identity = Identity { seed, image: self.images.id_on(node) };
        let unknown = || Failure::new(Blame::Configuration, "a thawed lab cannot set up your own image again");
        let machine =
            OwnMachine { cx, guest, node, k3s: self.k3s.ok_or_else(unknown)?, identity: &identity, is_shared: false };
        // A fault of the network may be in place, so the interfaces are not checked.
        machine.set_up(std::future::ready(Ok(()))).await
    }
}

impl NewDisks for FromImage<'_> {
    fn create<'a>(&'a self, node: &'a NodePlan) -> LocalBoxFuture<'a, Result<(), Failure>> {
        self.create_disks(node).boxed_local()
    }

    fn set_up<'a>(&'a self, machine: Machine<'a>) -> LocalBoxFuture<'a, Result<(), Failure>> {
        self.first_boot(machine).boxed_local()
    }
}
