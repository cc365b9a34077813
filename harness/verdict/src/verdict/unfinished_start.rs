//! Recognises an agent that may be waiting for its node's heartbeat, which k3s does without logging anything.

use crate::classify::Classifier;

pub(super) const REASON: &str = "the agent has started flannel, but has not reported that it is up";
pub(super) const ADVICE: &str = "if its node is Ready and its unit stays `activating`, k3s may be waiting for a new \
    heartbeat of the node: allow five more minutes, or set `disable-network-policy` on the servers";

/// Whether the last start of an agent got as far as flannel, and has neither finished nor ended.
pub(super) fn may_await_heartbeat(all: &Classifier) -> bool {
    all.tally.nodes().any(|node| {
        let last = |name| Some(all.tally.get(node, all.compiled.shipped_sign(name)?)?.last.moment);
        let Some(start) = last("agent-starts") else { return false };
        let follows = |name| last(name).is_some_and(|seen| seen.is_later_than(start));
        follows("flannel-runs") && !["k3s-up", "deliberate-stop"].into_iter().any(follows)
    })
}
