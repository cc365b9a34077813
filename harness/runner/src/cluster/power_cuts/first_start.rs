//! Starts k3s on a node for the first time, and cuts the node's power meanwhile if it has `cut_first_start`.

use std::convert::Infallible;

use guest::Guest;
use guest::answers::token::JoinToken;
use lab::Lab;
use model::plan::{NodePlan, Phase, RangePlace};
use model::scenario::Moment;
use record::exit::Blame;
use record::failure::Failure;
use record::moment::MomentRecord;
use tokio::sync::watch;

use super::capture::Capture;
use super::cut::{Cut, cut, has_booted};
use super::machine::{Machine, POLL_INTERVAL, boot_id, set_up_again, wait_for_boot_id};
use super::trigger::{Reached, Trigger, Work};
use super::{damage, prepare};
use crate::cluster::k3s_unit;
use crate::cluster::receipts::judge::{FaultKind, Observations};
use crate::cluster::receipts::{Receipt, timed};
use crate::cluster::unit_watch::UnitWatch;
use crate::context::{Context, PhaseResult};

/// A node whose k3s has not run yet.
#[derive(Clone, Copy)]
pub(crate) struct NewNode<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) lab: &'a Lab,
    pub(crate) node: &'a NodePlan,
    pub(crate) guest: &'a Guest,
}

impl<'a> NewNode<'a> {
    /// When its power is cut. With `any`, it is not: the start is recorded, or the machine has booted a recorded state.
    fn moment(&self) -> Option<&'a Moment> {
        self.cx.plan.first_start_cuts.get(&self.node.name).filter(|moment| **moment != Moment::Any)
    }

    fn machine(&self) -> Result<Machine<'a>, Failure> {
        let Self { cx, lab, node, guest } = *self;
        let vm = lab.vm(&node.name).ok_or_else(|| Failure::new(Blame::Harness, format!("{} has no VM", node.name)))?;
        Ok(Machine { cx, node, guest, vm })
    }

    /// Whether this run records the node's writes, for `cut_first_start: any`.
    pub(crate) fn is_recorded(&self) -> bool {
        self.cx.plan.first_start_cuts.get(&self.node.name) == Some(&Moment::Any) && self.cx.state_to_boot.is_none()
    }

    /// Runs `form`. In a run that makes a recording, it logs the node's writes meanwhile.
    pub(crate) async fn record<T>(&self, form: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let Self { cx, node, guest, .. } = *self;
        if !self.is_recorded() {
            return form.await;
        }
        let begin = async {
            k3s_unit::configure(cx, guest, node, None).await?;
            prepare::k3s_at_boot(cx, guest, node).await?;
            let capture = Capture::begin(self.machine()?, Receipt::of_first_start(&node.name).name()).await?;
            Ok(PhaseResult::new(capture, "recording the disks"))
        };
        let capture = cx.phase(Phase::Boot, Some(&node.name), "the recording to begin", begin).await?;
        capture.record(watch::Sender::new(Work::Running).subscribe(), form).await
    }

    /// Starts k3s. After a power cut, this returns the k3s that the machine has started by itself.
    pub(crate) async fn start(&self, token: Option<&JoinToken>) -> Result<UnitWatch<'a>, Failure> {
        match self.moment() {
            _ if self.cx.state_to_boot.is_some() => {
                Ok(UnitWatch::of_this_boot(self.cx, self.guest, &self.node.k3s_unit))
            }
            Some(moment) => Box::pin(self.start_and_cut(moment, token)).await,
            None => k3s_unit::start(self.cx, self.guest, self.node, token, self.cx.recorder.subscribe()).await,
        }
    }

    /// Runs the node's phase. The errors that a power cut causes raise no alarm, so this looks out for a k3s that does
    /// not recover.
    pub(crate) async fn supervise<T>(&self, phase: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        if self.moment().is_none() && self.cx.state_to_boot.is_none() {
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
        let Self { cx, node, guest, .. } = *self;
        let receipt = Receipt::of_first_start(&node.name);
        receipt.expect(cx);
        prepare::k3s_at_boot(cx, guest, node).await?;
        let old_boot = wait_for_boot_id(|| boot_id(cx, guest), cx.limit(POLL_INTERVAL)).await;

        let record = MomentRecord { place: receipt.name(), ..MomentRecord::default() };
        let place = RangePlace::FirstStart(node.name.clone());
        let trigger = Trigger::arm(cx, moment, vec![node.name.clone()], &place, record);
        let mut watch = k3s_unit::start(cx, guest, node, token, cx.recorder.subscribe()).await?;

        let mut seen = Observations { kind: FaultKind::POWER_CUT, ..Observations::default() };
        match wait_for_moment(trigger, &mut watch).await {
            Ok(Ok(reached)) => {
                let cycled = self.cut_and_boot(&reached, &old_boot, &receipt, &mut watch, &mut seen).await;
                seen.injection = timed(cycled);
            }
            Ok(Err(no_moment)) => seen.injection = timed(Err(no_moment)),
            Err(of_k3s) => seen.work = timed(Err(of_k3s)),
        }
        receipt.conclude(cx, seen)?;
        Ok(watch)
    }

    async fn cut_and_boot(
        &self,
        reached: &Reached,
        old_boot: &str,
        receipt: &Receipt,
        watch: &mut UnitWatch<'_>,
        seen: &mut Observations,
    ) -> Result<(), Failure> {
        let Self { cx, lab, node, guest } = *self;
        let machine = self.machine()?;
        let _reboot = lab.announce_reboot(&node.name);

        let Cut { stopped_at_us, effect } = cut(&[machine], &receipt.name(), |_| {}).await?;
        seen.arrival = reached.arrival();
        receipt.applied(cx, &format!("switched off {}", reached.record(cx, Some("k3s's start"), stopped_at_us)));
        receipt.effect(cx, seen.effect.insert(effect));

        watch.follow_next_boot();
        let new_boot = machine.boot(|| receipt.lifted(cx, "switched on")).await?;
        receipt.recovery(cx, seen.recovery.insert(has_booted(&node.name, Some(old_boot), Some(&new_boot))));
        set_up_again(cx, guest, node).await
    }
}

/// Fails if k3s does before the moment. The inner error is that of a moment that never comes.
async fn wait_for_moment(trigger: Trigger<'_>, watch: &mut UnitWatch<'_>) -> Result<Result<Reached, Failure>, Failure> {
    let work = watch::Sender::new(Work::Running);
    let follow_k3s = async {
        watch.started().await?;
        work.send_replace(Work::Ended);
        Err::<Infallible, _>(watch.failed_for_good().await)
    };
    tokio::select! {
        reached = trigger.wait(work.subscribe()) => Ok(reached),
        Err(failure) = follow_k3s => Err(failure),
    }
}
