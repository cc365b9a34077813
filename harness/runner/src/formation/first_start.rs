//! Starts k3s on a node for the first time, and cuts the node's power meanwhile if it has `cut_first_start`.

use std::convert::Infallible;

use guest::Guest;
use guest::answers::token::JoinToken;
use lab::Lab;
use model::plan::NodePlan;
use model::scenario::Moment;
use record::event::EventKind;
use record::exit::Blame;
use record::failure::Failure;
use record::fault::{FaultRecord, FaultStage};
use tokio::sync::watch;

use crate::cluster::k3s_unit;
use crate::cluster::power_cuts::machine::{Machine, POLL_INTERVAL, boot_id, set_up_again, wait_for_boot_id};
use crate::cluster::power_cuts::trigger::{Reached, Trigger, Work};
use crate::cluster::power_cuts::{damage, prepare};
use crate::cluster::unit_watch::UnitWatch;
use crate::context::Context;

/// A node whose k3s has not run yet.
#[derive(Clone, Copy)]
pub(crate) struct NewNode<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) lab: &'a Lab,
    pub(crate) node: &'a NodePlan,
    pub(crate) guest: &'a Guest,
}

impl<'a> NewNode<'a> {
    fn moment(&self) -> Option<&'a Moment> {
        self.cx.plan.first_start_cuts.get(&self.node.name)
    }

    /// Starts k3s. After a power cut, this returns the k3s that the machine has started by itself.
    pub(crate) async fn start(&self, token: Option<&JoinToken>) -> Result<UnitWatch<'a>, Failure> {
        match self.moment() {
            Some(moment) => Box::pin(self.start_and_cut(moment, token)).await,
            None => k3s_unit::start(self.cx, self.guest, self.node, token, self.cx.recorder.subscribe()).await,
        }
    }

    /// Runs the node's phase. The errors that a power cut causes raise no alarm, so this looks out for a k3s that does
    /// not recover.
    pub(crate) async fn supervise<T>(&self, phase: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        if self.moment().is_none() {
            return phase.await;
        }
        let name = &self.node.name;
        let _disturbance = self.cx.recorder.announce_disturbance().by(format!("the power cut of {name}"));
        tokio::select! {
            ended = phase => ended,
            failure = damage::stops_k3s(self.cx, self.guest) => Err(failure),
            failure = self.cx.recorder.k3s_is_stuck(name) => Err(failure),
        }
    }

    async fn start_and_cut(&self, moment: &Moment, token: Option<&JoinToken>) -> Result<UnitWatch<'a>, Failure> {
        let Self { cx, lab, node, guest } = *self;
        let vm = lab.vm(&node.name).ok_or_else(|| Failure::new(Blame::Harness, format!("{} has no VM", node.name)))?;
        let machine = Machine { cx, node, guest, vm };
        let place = format!("the first start of {}", node.name);

        prepare::k3s_at_boot(cx, guest, node).await?;
        let old_boot = wait_for_boot_id(|| boot_id(cx, guest), cx.limit(POLL_INTERVAL)).await;

        let trigger = Trigger::arm(cx, moment, vec![node.name.clone()], place.clone(), None);
        let mut watch = k3s_unit::start(cx, guest, node, token, cx.recorder.subscribe()).await?;
        let reached = wait_for_moment(trigger, &mut watch).await?;

        let _reboot = lab.announce_reboot(&node.name);
        let stopped_at_us = machine.stop(place).await?;
        machine.reset().await?;
        self.note(FaultStage::Applied, format!("switched off {}", reached.record(cx, "k3s's start", stopped_at_us)));

        watch.follow_next_boot();
        let new_boot = machine.boot(|| self.note(FaultStage::Lifted, "switched on".to_owned())).await?;
        if new_boot == old_boot {
            return Err(Failure::new(Blame::Harness, "the power cut had no effect: the boot id has not changed"));
        }
        self.note(FaultStage::Observed, "it has a new boot id".to_owned());

        set_up_again(cx, guest, node).await?;
        self.note(FaultStage::Gone, "it responds again".to_owned());
        Ok(watch)
    }

    fn note(&self, stage: FaultStage, detail: String) {
        let fault = "power cut in the first start".to_owned();
        let nodes = vec![self.node.name.clone()];
        self.cx.sink.emit(EventKind::Fault(FaultRecord { step: None, fault, nodes, stage, detail }));
    }
}

async fn wait_for_moment(trigger: Trigger<'_>, watch: &mut UnitWatch<'_>) -> Result<Reached, Failure> {
    let work = watch::Sender::new(Work::Running);
    let follow_k3s = async {
        watch.started().await?;
        work.send_replace(Work::Ended);
        Err::<Infallible, _>(watch.failed_for_good().await)
    };
    tokio::select! {
        reached = trigger.wait(work.subscribe()) => reached,
        Err(failure) = follow_k3s => Err(failure),
    }
}
