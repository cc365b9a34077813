//! Faults of the lab's network. They act outside the guests, so they work with any image.
//!
//! | file | |
//! |---|---|
//! | `partition`, `drop_frames`, `mtu`, `slow` | the frames that each of these steps affects |
//! | `relayed`, `active_rule` | applies these four as a rule of the relay, and measures them by its counters |
//! | `unplug`, `switch_off` | faults that take the carrier away |
//! | `cables`, `link_state` | pulls cables, and asks guests about their carrier |
//! | `lacp` | which members of 802.3ad bonds carry traffic |
//! | `traffic` | makes guests send frames, to measure that a fault is gone |

mod active_rule;
pub(in crate::steps) mod cables;
pub(super) mod drop_frames;
pub(super) mod lacp;
mod link_state;
pub(super) mod mtu;
pub(super) mod partition;
mod relayed;
pub(super) mod slow;
pub(super) mod switch_off;
#[cfg(test)]
mod tests;
mod traffic;
pub(super) mod unplug;

use std::collections::BTreeMap;
use std::sync::Weak;

use guest::Guest;
use kvm::relay::{Kind, NotRelayed, Relay};
use lab::Alarm;
use model::plan::{AddressPlan, NodePlan};
use record::exit::Blame;
use record::failure::Failure;

use crate::steps::reach::Unreachable;
use crate::steps::{CurrentStep, lock};
use active_rule::ActiveRule;
use cables::Cable;

/// What nested network faults have to know of each other.
#[derive(Default)]
pub(in crate::steps) struct NetworkFaults {
    /// How many steps hold each cable out.
    pulled: BTreeMap<Cable, usize>,
    /// The relay's rules for the faults that are in place.
    rules: Vec<Weak<ActiveRule>>,
}

/// What the faults that are in place do to a NIC, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::steps) enum NicState {
    Works,
    LosesData,
    LosesLacp,
    Unplugged,
}

pub(in crate::steps) fn nic_state(step: &CurrentStep<'_>, node: &NodePlan, nic: &str) -> NicState {
    if !Cable::new(&node.name, nic).is_plugged_in(step) {
        return NicState::Unplugged;
    }
    let rules: Vec<_> = lock(&step.steps.network_faults).rules.iter().filter_map(Weak::upgrade).collect();
    // Neither LACP nor DHCP has long frames, or needs another machine.
    let lost = rules.iter().flat_map(|rule| &rule.loses).filter(|frames| {
        let is_of_nic = frames.nics.is_empty() || frames.nics.iter().any(|named| named == nic);
        frames.node == node.name && is_of_nic && frames.peers.is_none() && frames.longer_than.is_none()
    });
    let states = lost.map(|frames| match frames.kind {
        Kind::Any | Kind::Lacp => NicState::LosesLacp,
        Kind::Untagged | Kind::Vlan(_) => NicState::LosesData,
    });
    states.max().unwrap_or(NicState::Works)
}

fn relay<'a>(step: &CurrentStep<'a>) -> Result<&'a Relay, Failure> {
    step.steps.lab.relay().ok_or_else(|| Failure::new(Blame::Harness, "the plan has no relay for this step"))
}

/// The machines at the other end of the step's partition, or of its paths with a smaller MTU.
fn peers(step: &CurrentStep<'_>) -> Vec<String> {
    step.steps.cx.with_members(|members| members.peers(&step.plan.step).into_iter().map(str::to_owned).collect())
}

fn not_relayed(error: &NotRelayed) -> Failure {
    Failure::from_error(Blame::Harness, "failed to apply the fault", error)
}

/// The guest of a node, unless it is off, is paused, or has raised the alarm. Such a guest would only keep a measurement
/// waiting.
fn running_guest<'a>(step: &'a CurrentStep<'_>, node: &str) -> Option<&'a Guest> {
    let has_failed = match step.steps.cx.guard.alarm() {
        Some(Alarm::Fatal { node: failed, .. }) => failed.as_deref() == Some(node),
        _ => step.has_lost(node),
    };
    step.guest(node).ok().filter(|_| !has_failed && step.steps.unreachable(node) != Some(Unreachable::Entirely))
}

/// How far the step's nodes are out of reach without these NICs and networks.
fn unreachable_without(step: &CurrentStep<'_>, links: &[String]) -> Unreachable {
    let is_lost = |name: &str| links.iter().any(|link| link == name);
    let is_cut_off = step.nodes().into_iter().all(|node| {
        let has_no_path =
            |own: &AddressPlan| is_lost(&own.network) || node.nics_under(&own.parent).into_iter().all(is_lost);
        node.addresses.iter().filter(|own| own.address == node.cluster_ip).all(has_no_path)
    });
    if is_cut_off { Unreachable::FromPeers } else { Unreachable::Possibly }
}

/// The NICs and bonds with addresses that have no cable plugged in, each with its machine.
pub(super) fn dead_links<'a>(step: &CurrentStep<'a>) -> impl Iterator<Item = (&'a NodePlan, &'a str)> {
    let nodes = step.steps.cx.plan.nodes.iter();
    let links = nodes.flat_map(|node| node.addresses.iter().map(move |own| (node, own.parent.as_str())));
    links
        .filter(|(node, link)| !node.nics_under(link).iter().any(|nic| Cable::new(&node.name, nic).is_plugged_in(step)))
}
