//! The `drop` step: drops the frames of NICs, bonds or networks, while the carrier stays up.

use kvm::relay::{Effect, Frames, Kind};
use model::plan::{AddressPlan, NodePlan};
use model::scenario::steps::{Direction, FrameKind};
use record::failure::Failure;

use super::relayed::{Relayed, one_way};
use super::traffic::Traffic;
use super::unreachable_without;
use crate::steps::CurrentStep;

pub(in crate::steps) async fn run(
    step: &CurrentStep<'_>,
    names: &[String],
    direction: Direction,
    only: Option<FrameKind>,
) -> Result<(), Failure> {
    // All nodes are wired alike.
    let links = step.nodes().first().map(|node| node.dropped_links(names, only)).unwrap_or_default();
    let _cut_off = step.steps.mark_unreachable(&step.plan.nodes, unreachable_without(step, &links));
    let (nodes, (direction, one_way)) = (step.nodes(), one_way(direction));
    let of_node = |node: &NodePlan| links.iter().filter_map(|link| frames_of(node, link, only)).collect::<Vec<_>>();
    let frames = nodes.iter().flat_map(|node| of_node(node)).map(|frames| Frames { direction, ..frames }).collect();
    let is_affected = |node: &NodePlan, own: &AddressPlan| {
        links.iter().any(|link| *link == own.network || node.nics_under(&own.parent).contains(&link.as_str()))
    };
    let (what, traffic) = match only {
        // Both ends send these every second.
        Some(FrameKind::Lacp) => ("LACP frames of ", Traffic::default()),
        None => ("", Traffic::sent_by(&nodes, is_affected)),
    };
    let dropping = Relayed {
        subject: format!("{what}{} on {}", names.join(", "), step.plan.nodes.join(", ")),
        applied: format!("blocked{one_way}"),
        lifted: "unblocked".to_owned(),
        frames,
        effect: Effect::Drop,
        traffic,
    };
    dropping.inject(step).await
}

/// The frames of a node's NIC or network; `None` if it has neither of this name. Those of a network have its VLAN tag,
/// so traffic on the other networks of the same NICs is not among them.
fn frames_of(node: &NodePlan, link: &str, only: Option<FrameKind>) -> Option<Frames> {
    let (nics, kind) = if node.nics.iter().any(|nic| nic.name == link) {
        (vec![link], only.map_or(Kind::Any, |FrameKind::Lacp| Kind::Lacp))
    } else {
        let own = node.addresses.iter().find(|own| own.network == link)?;
        (node.nics_under(&own.parent), own.vlan.map_or(Kind::Untagged, Kind::Vlan))
    };
    Some(Frames { nics: nics.into_iter().map(str::to_owned).collect(), kind, ..Frames::of(&node.name) })
}
