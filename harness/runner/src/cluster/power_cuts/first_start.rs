//! `cut_first_start`: cuts a node's power while its k3s starts for the first time, or records that start.

use std::convert::Infallible;

use guest::answers::token::JoinToken;
use lab::Lab;
use model::plan::{Phase, RangePlace};
use model::scenario::Moment;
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
use crate::context::PhaseResult;

/// Runs `form`, and logs the machine's writes meanwhile.
pub(crate) async fn record<T>(
    machine: Machine<'_>,
    form: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let Machine { cx, node, guest, .. } = machine;
    let begin = async {
        k3s_unit::configure(cx, guest, node, None).await?;
        prepare::k3s_at_boot(cx, guest, node).await?;
        let capture = Capture::begin(machine, Receipt::of_first_start(&node.name).name()).await?;
        Ok(PhaseResult::new(capture, "recording the disks"))
    };
    let capture = cx.phase(Phase::Boot, Some(&node.name), "the recording to begin", begin).await?;
    capture.record(watch::Sender::new(Work::Running).subscribe(), form).await
}

/// A start of k3s that has to survive a power cut.
pub(crate) struct CutStart<'a> {
    machine: Machine<'a>,
    lab: &'a Lab,
    /// `None` if the cut has come already: the machine has booted a recorded state.
    moment: Option<&'a Moment>,
}

impl<'a> CutStart<'a> {
    /// Returns `None` if the machine's k3s starts undisturbed.
    pub(crate) fn of(machine: Machine<'a>, lab: &'a Lab) -> Option<Self> {
        let Machine { cx, node, .. } = machine;
        if cx.state_to_boot.is_some() {
            return Some(Self { machine, lab, moment: None });
        }
        let moment = cx.plan.first_start_cuts.get(&node.name).filter(|moment| **moment != Moment::Any)?;
        Some(Self { machine, lab, moment: Some(moment) })
    }

    /// Returns the k3s that the machine has started by itself after the cut.
    pub(crate) async fn start(&self, token: Option<&JoinToken>) -> Result<UnitWatch<'a>, Failure> {
        let Machine { cx, node, guest, .. } = self.machine;
        match self.moment {
            Some(moment) => self.start_and_cut(moment, token).await,
            None => Ok(UnitWatch::of_this_boot(cx, guest, &node.k3s_unit)),
        }
    }

    /// Runs the node's phase. The errors that a power cut causes raise no alarm, so this looks out for a k3s that does
    /// not recover.
    pub(crate) async fn supervise<T>(&self, phase: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let Machine { cx, node, guest, .. } = self.machine;
        let _disturbance = cx.recorder.announce_disturbance().by(format!("the power cut of {}", node.name));
        tokio::select! {
            ended = phase => ended,
            failure = damage::stops_k3s(cx, guest) => Err(failure),
            failure = cx.recorder.k3s_is_stuck(&node.name) => Err(failure),
        }
    }

    async fn start_and_cut(&self, moment: &Moment, token: Option<&JoinToken>) -> Result<UnitWatch<'a>, Failure> {
        let Machine { cx, node, guest, .. } = self.machine;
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
        let Self { machine, lab, .. } = *self;
        let Machine { cx, node, guest, .. } = machine;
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
