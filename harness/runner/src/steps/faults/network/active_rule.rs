//! A rule of the relay, and how many frames it has kept from machines that had a use for them.
//!
//! Every machine overhears the ARP requests for all others. Losing those changes nothing, so they are no effect.

use std::net::{IpAddr, Ipv4Addr};

use kvm::relay::{Counters, Direction, Effect, Frames, NotRelayed, Relay, Rule};
use model::plan::Plan;

pub(super) struct ActiveRule {
    pub(super) rule: Rule,
    /// Counts those of its frames that their receiver only overhears.
    overheard: Rule,
}

impl ActiveRule {
    pub(super) fn add(relay: &Relay, plan: &Plan, frames: &[Frames], effect: Effect) -> Result<Self, NotRelayed> {
        let overheard: Vec<Frames> = frames.iter().flat_map(|frames| overheard(plan, frames)).collect();
        let overheard = relay.add(&overheard, Effect::Count)?;
        Ok(Self { rule: relay.add(frames, effect)?, overheard })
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

/// Those of `frames` that ask their receiver for the address of another machine.
fn overheard(plan: &Plan, frames: &Frames) -> Vec<Frames> {
    let mut overheard = Vec::new();
    if frames.direction != Direction::Sent {
        let asking_for = Some(addresses_of_others(plan, &frames.node));
        overheard.push(Frames { direction: Direction::Received, asking_for, ..frames.clone() });
    }
    for peer in frames.peers.iter().flatten().filter(|_| frames.direction != Direction::Received) {
        let (peers, asking_for) = (Some(vec![peer.clone()]), Some(addresses_of_others(plan, peer)));
        overheard.push(Frames { direction: Direction::Sent, peers, asking_for, ..frames.clone() });
    }
    overheard
}

fn addresses_of_others(plan: &Plan, node: &str) -> Vec<Ipv4Addr> {
    let all = plan.nodes.iter().filter(|other| other.name != node).flat_map(|other| &other.addresses);
    all.filter_map(|theirs| if let IpAddr::V4(address) = theirs.address { Some(address) } else { None }).collect()
}
