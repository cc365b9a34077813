//! The `mtu` step: drops long frames without telling their sender, as a switch with a smaller MTU does.

use kvm::relay::{Effect, Frames};
use record::failure::Failure;

use super::relayed::Relayed;
use super::traffic::Traffic;
use crate::steps::CurrentStep;

pub(in crate::steps) async fn run(step: &CurrentStep<'_>, bytes: u16, has_peers: bool) -> Result<(), Failure> {
    let peers = has_peers.then(|| super::peers(step));
    let frames = |node: &String| Frames { peers: peers.clone(), longer_than: Some(bytes), ..Frames::of(node) };
    let mut traffic = Traffic::sent_by(&step.nodes(), |_, _| true);
    (traffic.peers, traffic.is_long) = (peers.clone(), true);
    let nodes = step.plan.nodes.join(", ");
    let limit = Relayed {
        subject: match &peers {
            Some(peers) => format!("the MTU between {nodes} and {}", peers.join(", ")),
            None => format!("the MTU of all paths of {nodes}"),
        },
        applied: format!("limited to {bytes} bytes"),
        lifted: "restored".to_owned(),
        frames: step.plan.nodes.iter().map(frames).collect(),
        effect: Effect::Drop,
        traffic,
    };
    limit.inject(step).await
}
