//! Starts k3s on a node for the first time.

use std::collections::BTreeMap;

use guest::Guest;
use guest::answers::token::JoinToken;
use lab::Lab;
use model::plan::NodePlan;
use record::exit::Blame;
use record::failure::Failure;

use super::form::guest_of;
use crate::cluster::k3s_unit;
use crate::cluster::power_cuts::first_start::CutStart;
use crate::cluster::power_cuts::machine::Machine;
use crate::cluster::unit_watch::UnitWatch;
use crate::context::Context;

/// A node whose k3s has not run yet.
#[derive(Clone, Copy)]
pub(crate) struct NewNode<'a> {
    pub(super) cx: &'a Context,
    lab: &'a Lab,
    pub(super) node: &'a NodePlan,
    pub(super) guest: &'a Guest,
}

impl<'a> NewNode<'a> {
    pub(super) fn of(
        cx: &'a Context,
        lab: &'a Lab,
        guests: &'a BTreeMap<String, Guest>,
        node: &'a NodePlan,
    ) -> Result<Self, Failure> {
        Ok(Self { cx, lab, node, guest: guest_of(guests, node)? })
    }

    pub(super) fn machine(&self) -> Result<Machine<'a>, Failure> {
        let Self { cx, lab, node, guest } = *self;
        let vm = lab.vm(&node.name).ok_or_else(|| Failure::new(Blame::Harness, format!("{} has no VM", node.name)))?;
        Ok(Machine { cx, node, guest, vm })
    }

    pub(super) async fn start(&self, token: Option<&JoinToken>) -> Result<UnitWatch<'a>, Failure> {
        match CutStart::of(self.machine()?, self.lab) {
            None => k3s_unit::start(self.cx, self.guest, self.node, token, self.cx.recorder.subscribe()).await,
            Some(cut) => Box::pin(cut.start(token)).await,
        }
    }

    /// Runs the phase in which the node starts.
    pub(super) async fn supervise<T>(&self, phase: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        match CutStart::of(self.machine()?, self.lab) {
            None => phase.await,
            Some(cut) => cut.supervise(phase).await,
        }
    }
}
