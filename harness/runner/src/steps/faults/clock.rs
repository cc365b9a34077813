//! `clock`: steps the clocks of guests, and steps them back. Each clock is measured against the host's, and returns to
//! the offset that it had before, so this fault can be nested, and used on a node that has booted with a wrong clock.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use guest::{ClockReading, Guest};
use jiff::SignedDuration;
use model::scenario::ClockOffset;
use record::failure::Failure;

use super::injection::{Injection, inject};
use crate::cluster::receipts::judge::KeptBy;
use crate::cluster::receipts::{Measured, per_node};
use crate::context::{DependsOn, guest_failure};
use crate::steps::CurrentStep;

/// How close a clock must be to its old offset to count as restored, beyond the uncertainty of the measurements.
const RESTORED_WITHIN: Duration = Duration::from_secs(1);

/// A guest's clock as it was before a fault.
pub(super) struct OldClock {
    pub(super) guest: Guest,
    reading: ClockReading,
}

impl OldClock {
    pub(super) async fn read(guest: &Guest) -> Result<Self, Failure> {
        Ok(Self { guest: guest.clone(), reading: read(guest).await? })
    }

    /// Sets the clock to its old offset plus `shift`.
    pub(super) async fn set(&self, shift: SignedDuration) -> Result<(), Failure> {
        let (node, set) = (self.guest.node(), self.guest.set_clock_offset(self.reading.offset() + shift).await);
        set.map(drop)
            .map_err(|error| guest_failure(DependsOn::Nothing, format!("failed to set the clock of {node}"), &error))
    }

    /// How far the clock has moved from its old offset, by a later reading.
    fn shift(&self, later: &ClockReading) -> SignedDuration {
        later.offset() - self.reading.offset()
    }

    /// Measures whether the guest responds, and its clock is as it was.
    pub(super) async fn is_restored(&self) -> Measured {
        let node = self.guest.node();
        let now = match read(&self.guest).await {
            Ok(now) => now,
            Err(failure) => return Measured::Unknown(failure.one_line()),
        };
        let seen = format!("{node} responds, and its clock is {now}");
        if self.shift(&now).unsigned_abs() <= RESTORED_WITHIN + self.reading.uncertainty + 2 * now.uncertainty {
            return Measured::Yes(seen);
        }
        Measured::No(format!("{seen}, but was {}", self.reading))
    }
}

async fn read(guest: &Guest) -> Result<ClockReading, Failure> {
    let reading = guest.clock().await;
    reading.map_err(|error| {
        guest_failure(DependsOn::Nothing, format!("failed to read the clock of {}", guest.node()), &error)
    })
}

/// Whether a guest can be expected to respond.
pub(super) fn is_running(step: &CurrentStep<'_>, guest: &Guest) -> bool {
    !step.steps.is_off(guest.node()) && !step.has_lost(guest.node())
}

pub(super) async fn run(step: &CurrentStep<'_>, by: ClockOffset) -> Result<(), Failure> {
    step.guests()?;
    inject(step, Jump { by, names: step.plan.nodes.join(", "), clocks: Vec::new(), jumped: Vec::new() }).await
}

struct Jump {
    by: ClockOffset,
    names: String,
    clocks: Vec<OldClock>,
    /// What each clock showed right after the jump.
    jumped: Vec<ClockReading>,
}

impl Jump {
    async fn effect_on(&self, step: &CurrentStep<'_>, clock: &OldClock, jumped: &ClockReading) -> Measured {
        let planned_s = self.by.seconds() as f64;
        let is_shifted = |reading: &ClockReading| clock.shift(reading).as_secs_f64() / planned_s >= 0.5;
        let (node, shift_s) = (clock.guest.node(), clock.shift(jumped).as_secs_f64());
        let seen = format!("the clock of {node} jumped by {shift_s:+.1} s, and was {jumped}");
        if !is_shifted(jumped) {
            return Measured::No(seen);
        }
        // A reboot or a time service may have corrected the clock. It has jumped nevertheless.
        let last = if is_running(step, &clock.guest) { read(&clock.guest).await.ok() } else { None };
        let Some(last) = last.filter(|last| !is_shifted(last)) else { return Measured::Yes(seen) };
        if last.uptime < last.moment.duration_since(jumped.moment) {
            step.steps.cx.add_warning(&format!(
                "step {}: {node} has booted with the right time, so the fault ended early; to boot with a wrong time, use \
                 `node: off` with `hardware_clock`",
                step.plan.label()
            ));
        }
        Measured::Yes(format!("{seen}, but the guest changed it to {last}"))
    }
}

impl Injection for Jump {
    const KEPT_BY: KeptBy = KeptBy::Guest;

    fn until_applied(&self) -> String {
        format!("the clock of {} to jump", self.names)
    }

    fn until_lifted(&self) -> String {
        format!("the clock of {} to be set back", self.names)
    }

    async fn apply(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        self.clocks = try_join_all(step.guests()?.into_iter().map(OldClock::read)).await?;
        let shift = SignedDuration::from_secs(self.by.seconds());
        let jumps = self.clocks.iter().map(|clock| async move {
            clock.set(shift).await?;
            read(&clock.guest).await
        });
        self.jumped = join_all(jumps).await.into_iter().collect::<Result<_, _>>()?;
        Ok(format!("stepped the clock of {} by {}", self.names, self.by))
    }

    async fn effect(&mut self, step: &CurrentStep<'_>) -> Measured {
        let effects = self.clocks.iter().zip(&self.jumped).map(|(clock, jumped)| self.effect_on(step, clock, jumped));
        per_node::all(join_all(effects).await)
    }

    async fn lift(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        // A machine that is off will take the time from its hardware clock, which was not changed.
        let running = self.clocks.iter().filter(|clock| is_running(step, &clock.guest));
        let set = join_all(running.map(|clock| clock.set(SignedDuration::ZERO))).await;
        step.steps.cx.recorder.measure_clocks_at_once();
        set.into_iter().collect::<Result<(), _>>()?;
        Ok(format!("stepped the clock of {} back", self.names))
    }

    async fn recovery(&mut self, step: &CurrentStep<'_>) -> Measured {
        let restored = self.clocks.iter().map(|clock| async move {
            if is_running(step, &clock.guest) {
                return clock.is_restored().await;
            }
            Measured::Unknown(format!("{} is not running", clock.guest.node()))
        });
        per_node::all(join_all(restored).await)
    }
}
