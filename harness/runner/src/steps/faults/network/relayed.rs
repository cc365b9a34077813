//! A fault that is one rule of the relay. The rule's counters show its effect, and that it has ended.

use std::sync::Arc;
use std::time::Duration;

use kvm::relay::{self, Counters, Effect, Frames};
use model::scenario::steps::Direction;
use record::failure::Failure;
use support::text::{count_of, human_ms, millis};

use super::super::injection::{Injection, inject};
use super::active_rule::ActiveRule;
use super::lacp::Aggregated;
use super::traffic::Traffic;
use super::{not_relayed, relay};
use crate::cluster::receipts::Measured;
use crate::cluster::receipts::judge::KeptBy;
use crate::steps::{CurrentStep, lock};

/// What a step asks of the relay.
pub(super) struct Relayed {
    /// What the fault acts on: `eth1 on server-1`.
    pub(super) subject: String,
    /// The subject's state with the fault: `slowed`.
    pub(super) applied: String,
    /// Its state afterwards: `restored`.
    pub(super) lifted: String,
    pub(super) frames: Vec<Frames>,
    pub(super) effect: Effect,
    /// How to cause such frames.
    pub(super) traffic: Traffic,
}

impl Relayed {
    /// Runs the step.
    pub(super) async fn inject(self, step: &CurrentStep<'_>) -> Result<(), Failure> {
        // Without a relay, the step is refused before its fault is recorded.
        relay(step)?;
        inject(step, RelayedFault { asked: self, rule: None, bonds: Aggregated::default() }).await
    }
}

struct RelayedFault {
    asked: Relayed,
    rule: Option<Arc<ActiveRule>>,
    /// The affected members of 802.3ad bonds.
    bonds: Aggregated,
}

impl Injection for RelayedFault {
    const KEPT_BY: KeptBy = KeptBy::OtherFault;

    fn until_applied(&self) -> String {
        format!("{} to be {}", self.asked.subject, self.asked.applied)
    }

    fn until_lifted(&self) -> String {
        format!("{} to be {}", self.asked.subject, self.asked.lifted)
    }

    async fn apply(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        let Relayed { subject, applied, frames, effect, .. } = &self.asked;
        // Only a rule that names NICs can affect LACP.
        self.bonds = Aggregated::now(step, |node, nic| {
            frames.iter().any(|frames| frames.node == node && frames.nics.iter().any(|named| named == nic))
        });
        let added = ActiveRule::add(relay(step)?, &step.steps.cx.plan, frames, *effect);
        let rule = Arc::new(added.map_err(|error| not_relayed(&error))?);
        lock(&step.steps.network_faults).rules.push(Arc::downgrade(&rule));
        self.rule = Some(rule);
        Ok(format!("{subject} {applied}"))
    }

    async fn effect(&mut self, step: &CurrentStep<'_>) -> Measured {
        let counters = self.rule.as_ref().map(|rule| rule.counters()).unwrap_or_default();
        match effect_of(self.asked.effect, &counters) {
            Measured::Yes(seen) => Measured::Yes(seen + &self.bonds.describe_missing(step)),
            none => none,
        }
    }

    fn was_spared_by_chance(&self) -> bool {
        matches!(self.asked.effect, Effect::Slow(link) if link.loss > 0.0)
            && self.rule.as_ref().is_some_and(|rule| rule.counters().matched > 0)
    }

    async fn lift(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        if let Some(active) = &self.rule {
            active.rule.lift();
            lock(&step.steps.network_faults).rules.retain(|other| other.as_ptr() != Arc::as_ptr(active));
        }
        Ok(format!("{} {}", self.asked.subject, self.asked.lifted))
    }

    async fn recovery(&mut self, step: &CurrentStep<'_>) -> Measured {
        let Some(ActiveRule { rule, .. }) = self.rule.as_deref() else {
            return Measured::Unknown("the fault was not applied".to_owned());
        };
        let bonds = self.bonds.until_back(step).await;
        let is_slow = matches!(self.asked.effect, Effect::Slow(_));
        let unaffected =
            |counters: &Counters| counters.passed.saturating_sub(if is_slow { counters.delayed } else { 0 });
        let counters = self.asked.traffic.until(step, rule, |counters| unaffected(counters) > 0).await;
        let how = if is_slow { " without delay" } else { "" };
        match (unaffected(&counters), counters.matched) {
            (0, 0) => Measured::Unknown(format!("no such frame was sent afterwards{bonds}")),
            (0, sent) => Measured::No(format!("passed 0 of {}{how}{bonds}", count_of(sent, "frame"))),
            (passed, _) => Measured::Yes(format!("passed {}{how}{bonds}", count_of(passed, "frame"))),
        }
    }
}

/// Whether a rule has done to any frame what it is meant to do.
fn effect_of(effect: Effect, counters: &Counters) -> Measured {
    let dropped = counters.dropped + counters.overflowed;
    let Effect::Slow(shaping) = effect else {
        return match dropped {
            0 => Measured::No("dropped 0 frames".to_owned()),
            _ => Measured::Yes(format!("dropped {}", count_of(dropped, "frame"))),
        };
    };
    // Frames that are still held count too. If this rule only loses frames, any delay is that of another one.
    let holds_frames = !shaping.delay.is_zero() || shaping.bits_per_s.is_some();
    let delayed = if holds_frames { counters.held } else { 0 };
    let by = match counters.least_delay.zip(counters.greatest_delay).filter(|_| delayed > 0) {
        Some((least, greatest)) => format!(" by {} to {}", short_time(least), short_time(greatest)),
        None => String::new(),
    };
    let seen = format!("delayed {delayed} of {}{by}, dropped {dropped}", count_of(counters.matched, "frame"));
    if delayed + dropped > 0 { Measured::Yes(seen) } else { Measured::No(seen) }
}

fn short_time(time: Duration) -> String {
    match millis(time) {
        0..10_000 => format!("{:.1} ms", time.as_secs_f64() * 1000.0),
        long => human_ms(long),
    }
}

/// The relay's name for a direction, and the words that a note adds for it.
pub(super) fn one_way(direction: Direction) -> (relay::Direction, &'static str) {
    match direction {
        Direction::Both => (relay::Direction::Both, ""),
        Direction::Out => (relay::Direction::Sent, " (outgoing frames only)"),
        Direction::In => (relay::Direction::Received, " (incoming frames only)"),
    }
}

#[cfg(test)]
mod tests {
    use kvm::relay::Shaping;

    use super::*;

    #[test]
    fn only_what_a_rule_has_done_itself_is_its_effect() {
        let (least_delay, greatest_delay) = (Some(Duration::from_millis(80)), Some(Duration::from_millis(120)));
        let held =
            Counters { matched: 9, held: 9, passed: 9, delayed: 9, least_delay, greatest_delay, ..Counters::default() };
        let lost = Counters { matched: 9, passed: 8, dropped: 1, ..Counters::default() };
        let delay = Effect::Slow(Shaping { delay: Duration::from_millis(100), ..Shaping::default() });
        let loss = Effect::Slow(Shaping { loss: 0.05, ..Shaping::default() });
        let (yes, no) = (|seen: &str| Measured::Yes(seen.to_owned()), |seen: &str| Measured::No(seen.to_owned()));
        for (effect, counters, expected) in [
            (Effect::Drop, Counters::default(), no("dropped 0 frames")),
            (Effect::Drop, lost, yes("dropped 1 frame")),
            (delay, Counters::default(), no("delayed 0 of 0 frames, dropped 0")),
            (delay, held, yes("delayed 9 of 9 frames by 80.0 ms to 120.0 ms, dropped 0")),
            (delay, Counters { matched: 2, ..Counters::default() }, no("delayed 0 of 2 frames, dropped 0")),
            (delay, Counters { matched: 2, held: 2, ..Counters::default() }, yes("delayed 2 of 2 frames, dropped 0")),
            (loss, held, no("delayed 0 of 9 frames, dropped 0")),
            (loss, lost, yes("delayed 0 of 9 frames, dropped 1")),
        ] {
            assert_eq!(effect_of(effect, &counters), expected);
        }
    }
}
