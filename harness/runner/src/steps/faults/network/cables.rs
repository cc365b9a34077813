//! Pulls cables and plugs them back in. A NIC has a carrier only while nothing holds its cable out: no `unplug` step, no
//! switch that is off, and not the `unplugged` of its node.

use std::fmt;

use futures::future::join_all;
use lab::qemu_failure;
use record::failure::Failure;

use crate::steps::node::vm;
use crate::steps::{CurrentStep, lock};

/// The cable between a NIC and its switch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::steps) struct Cable {
    pub(super) node: String,
    pub(super) nic: String,
}

impl Cable {
    pub(in crate::steps) fn new(node: &str, nic: &str) -> Self {
        Self { node: node.to_owned(), nic: nic.to_owned() }
    }

    /// The cables of these NICs on each of these nodes.
    pub(super) fn all(nodes: &[String], nics: &[String]) -> Vec<Self> {
        nodes.iter().flat_map(|node| nics.iter().map(move |nic| Self::new(node, nic))).collect()
    }

    /// Whether nothing holds it out.
    pub(super) fn is_plugged_in(&self, step: &CurrentStep<'_>) -> bool {
        let nics = step.steps.cx.plan.node(&self.node).into_iter().flat_map(|node| &node.vm.nics);
        let is_always_out = nics.filter(|nic| nic.id == self.nic).any(|nic| nic.unplugged);
        !is_always_out && lock(&step.steps.network_faults).pulled.get(self).is_none_or(|holders| *holders == 0)
    }
}

impl fmt::Display for Cable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.nic, self.node)
    }
}

/// `eth1 on server-1, eth1 on server-2`.
pub(super) fn list(cables: &[Cable]) -> String {
    cables.iter().map(Cable::to_string).collect::<Vec<_>>().join(", ")
}

/// Cables that one step holds out for a while.
pub(in crate::steps) struct Cables {
    pub(super) all: Vec<Cable>,
    are_pulled: bool,
}

impl Cables {
    /// # Errors
    /// Fails unless this process owns the lab.
    pub(in crate::steps) fn new(step: &CurrentStep<'_>, all: Vec<Cable>) -> Result<Self, Failure> {
        all.iter().try_for_each(|cable| vm(step, &cable.node).map(drop))?;
        Ok(Self { all, are_pulled: false })
    }

    pub(in crate::steps) async fn pull(&mut self, step: &CurrentStep<'_>) -> Result<(), Failure> {
        self.set(step, true).await
    }

    /// Lets go of the cables, even if pulling them has failed. Those that something else holds out stay out.
    pub(in crate::steps) async fn plug_in(&mut self, step: &CurrentStep<'_>) -> Result<(), Failure> {
        self.set(step, false).await
    }

    /// If this is cancelled, the next call still leaves every link in the right state.
    async fn set(&mut self, step: &CurrentStep<'_>, are_pulled: bool) -> Result<(), Failure> {
        if std::mem::replace(&mut self.are_pulled, are_pulled) != are_pulled {
            let mut faults = lock(&step.steps.network_faults);
            for cable in &self.all {
                let holders = faults.pulled.entry(cable.clone()).or_default();
                *holders = if are_pulled { *holders + 1 } else { holders.saturating_sub(1) };
            }
        }
        join_all(self.all.iter().map(|cable| set_link(step, cable))).await.into_iter().collect()
    }
}

async fn set_link(step: &CurrentStep<'_>, cable: &Cable) -> Result<(), Failure> {
    let set = vm(step, &cable.node)?.set_link(&cable.nic, cable.is_plugged_in(step)).await;
    set.map_err(|error| qemu_failure(&format!("set the link of {} on", cable.nic), &cable.node, &error))
}
