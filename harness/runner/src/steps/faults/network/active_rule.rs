//! A rule of the relay, and how many frames it has kept from machines that had a use for them.
//!
//! Every machine overhears the ARP requests for all others. Losing those changes nothing, so they are no effect.

use std::net::IpAddr;

use kvm::relay::{Counters, Direction, Effect, Frames, NotRelayed, Relay, Rule};
use model::plan::Plan;

pub(super) struct ActiveRule {
    pub(super) rule: Rule,
    /// Counts those of its frames that their receiver only overhears.
    overheard: Rule,
    /// The frames of which it drops some or all.
    pub(super) loses: Vec<Frames>,
}

impl ActiveRule {
    pub(super) fn add(relay: &Relay, plan: &Plan, frames: &[Frames], effect: Effect) -> Result<Self, NotRelayed> {
        let overheard: Vec<Frames> = frames.iter().flat_map(|frames| overheard(plan, frames)).collect();
        let overheard = relay.add(&overheard, Effect::Count)?;
        let is_lossy = match effect {
            Effect::Count => false,
            Effect::Drop => true,
            Effect::Slow(shaping) => shaping.loss > 0.0,
        };
        let loses = if is_lossy { frames.to_vec() } else { Vec::new() };
        Ok(Self { rule: relay.add(frames, effect)?, overheard, loses })
    }

    /// The rule's counters until it is lifted, without the overheard frames.
    pub(super) fn counters(&self) -> Counters {
        // In this order, a frame that arrives in between cannot add to the effect.
        let (all, overheard) = (self.rule.counters(), self.overheard.counters().matched);
        Counters {
            matched: all.matched.saturating_sub(overheard),
            dropped: all.dropped.saturating_sub(overheard),
            ..all
        }
    }
}

/// Those of `frames` that their receiver has no use for.
fn overheard(plan: &Plan, frames: &Frames) -> Vec<Frames> {
    let mut overheard = Vec::new();
    if frames.direction != Direction::Sent {
        let overheard_by = Some(addresses(plan, &frames.node));
        overheard.push(Frames { direction: Direction::Received, overheard_by, ..frames.clone() });
    }
    for peer in frames.peers.iter().flatten().filter(|_| frames.direction != Direction::Received) {
        let (peers, overheard_by) = (Some(vec![peer.clone()]), Some(addresses(plan, peer)));
        overheard.push(Frames { direction: Direction::Sent, peers, overheard_by, ..frames.clone() });
    }
    overheard
}

fn addresses(plan: &Plan, node: &str) -> Vec<IpAddr> {
    plan.node(node).into_iter().flat_map(|node| &node.addresses).map(|own| own.address).collect()
}
