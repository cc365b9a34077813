//! The `partition` step: drops the frames between its nodes and their peers, on all networks.

use kvm::relay::{Effect, Frames};
use model::scenario::steps::Direction;
use record::failure::Failure;

use super::relayed::{Relayed, one_way};
use super::traffic::Traffic;
use crate::steps::CurrentStep;
use crate::steps::reach::Unreachable;

pub(in crate::steps) async fn run(step: &CurrentStep<'_>, direction: Direction) -> Result<(), Failure> {
    let (cx, nodes) = (step.steps.cx, &step.plan.nodes);
    let peers = super::peers(step);
    let servers: Vec<&str> = cx.servers().into_iter().map(|server| server.name.as_str()).collect();
    let _cut_off = step.steps.mark_unreachable(minority(nodes, &peers, &servers), Unreachable::FromPeers);
    let (direction, only) = one_way(direction);
    let frames = |node: &String| Frames { direction, peers: Some(peers.clone()), ..Frames::of(node) };
    let mut traffic = Traffic::sent_by(&step.nodes(), |_, _| true);
    traffic.peers = Some(peers.clone());
    let partition = Relayed {
        subject: nodes.join(", "),
        applied: format!("cut off from {}{only}", peers.join(", ")),
        lifted: format!("reconnected to {}", peers.join(", ")),
        frames: nodes.iter().map(frames).collect(),
        effect: Effect::Drop,
        traffic,
    };
    partition.inject(step).await
}

/// The side whose API is of less use: the one with fewer servers, since the other may still have a quorum.
fn minority<'a>(nodes: &'a [String], peers: &'a [String], servers: &[&str]) -> &'a [String] {
    let count = |side: &[String]| side.iter().filter(|node| servers.contains(&node.as_str())).count();
    match (count(nodes), count(peers)) {
        // All servers are equally useful.
        (0, others) if others == servers.len() => &[],
        (0, _) => peers,
        (own, others) if (1..own).contains(&others) => peers,
        _ => nodes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_side_with_fewer_servers_counts_as_cut_off() {
        for (nodes, peers, expected) in [
            ("s1", "s2 s3 agent", "s1"),
            ("s1 s2", "s3 agent", "s3 agent"),
            ("s1", "s2", "s1"),
            ("s1", "db", "s1"),
            ("db", "s1", "s1"),
            ("agent", "s1 s2 s3", ""),
        ] {
            let [nodes, peers] = [nodes, peers].map(|side| side.split(' ').map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(minority(&nodes, &peers, &["s1", "s2", "s3"]).join(" "), expected);
        }
    }
}
