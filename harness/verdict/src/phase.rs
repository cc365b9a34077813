//! The phases of a formation, in their order. Plans, events and verdicts use the same names.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A phase of a formation. The order of the variants is the order of the phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Checks the host: tools, acceleration, speed, memory.
    Preflight,
    /// The base image is in the store; overlays and seeds are created.
    Image,
    /// The switches are up with their VLANs and, once the guests respond, their network matches the plan.
    Network,
    /// The VMs run, their seeds are unpacked, SSH answers.
    Boot,
    /// Each guest matches the plan: seed, hostname, addresses, image.
    Identify,
    /// Nothing of an earlier k3s is left in any guest.
    Sanitize,
    /// The first server forms the cluster and is Ready.
    Primary,
    /// The path from each joiner to the first server has carried TCP and TLS.
    Prewarm,
    /// The joiners join, one at a time.
    Join,
    /// etcd and the API stay good for a whole settle period after each join.
    Settle,
    /// The cluster is what the scenario asks for.
    Verify,
    /// The scenario's steps run against the cluster.
    Steps,
    /// Evidence is gathered.
    Collect,
    /// Everything the run started is gone.
    Teardown,
}

impl Phase {
    /// All phases in their order.
    pub const ALL: [Self; 14] = [
        Self::Preflight,
        Self::Image,
        Self::Network,
        Self::Boot,
        Self::Identify,
        Self::Sanitize,
        Self::Primary,
        Self::Prewarm,
        Self::Join,
        Self::Settle,
        Self::Verify,
        Self::Steps,
        Self::Collect,
        Self::Teardown,
    ];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Preflight => "preflight",
            Self::Image => "image",
            Self::Network => "network",
            Self::Boot => "boot",
            Self::Identify => "identify",
            Self::Sanitize => "sanitize",
            Self::Primary => "primary",
            Self::Prewarm => "prewarm",
            Self::Join => "join",
            Self::Settle => "settle",
            Self::Verify => "verify",
            Self::Steps => "steps",
            Self::Collect => "collect",
            Self::Teardown => "teardown",
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A phase, or a part of it such as one node's.
#[derive(Debug, Clone, Copy)]
pub struct TimedPart {
    pub phase: Phase,
    /// When it began, if that was recorded.
    pub started_ms: Option<u64>,
    pub elapsed_ms: u64,
}

/// Computes the duration of each phase from those of its parts. Where parts overlap, the time counts once. If their
/// starts are unknown, phases that nodes run concurrently take the longest part, and other phases the sum. Phases are
/// returned in order of first appearance.
#[must_use]
pub fn times(parts: impl IntoIterator<Item = TimedPart>) -> Vec<(Phase, u64)> {
    let mut phases: Vec<(Phase, Vec<TimedPart>)> = Vec::new();
    for part in parts {
        match phases.iter_mut().find(|(phase, _)| *phase == part.phase) {
            Some((_, parts)) => parts.push(part),
            None => phases.push((part.phase, vec![part])),
        }
    }
    phases.into_iter().map(|(phase, parts)| (phase, covered_ms(phase, parts))).collect()
}

fn covered_ms(phase: Phase, mut parts: Vec<TimedPart>) -> u64 {
    let is_concurrent = matches!(phase, Phase::Boot | Phase::Identify | Phase::Sanitize);
    parts.sort_by_key(|part| part.started_ms);
    let (mut covered, mut until) = (0_u64, 0);
    for part in parts {
        let start = part.started_ms.unwrap_or(if is_concurrent { 0 } else { until });
        let end = start.saturating_add(part.elapsed_ms);
        covered += end.saturating_sub(start.max(until));
        until = until.max(end);
    }
    covered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_parts_are_not_summed() {
        let parts = [(Phase::Boot, 3), (Phase::Join, 5), (Phase::Boot, 7), (Phase::Join, 6), (Phase::Boot, 1)];
        let parts = parts.map(|(phase, elapsed_ms)| TimedPart { phase, started_ms: None, elapsed_ms });
        assert_eq!(times(parts), [(Phase::Boot, 7), (Phase::Join, 11)]);
        // A step on two nodes at once, and one that ends after the step under its `during`.
        let steps = [(100, 10), (100, 12), (122, 5), (120, 9)];
        let steps =
            steps.map(|(start, elapsed_ms)| TimedPart { phase: Phase::Steps, started_ms: Some(start), elapsed_ms });
        assert_eq!(times(steps), [(Phase::Steps, 21)]);
    }
}
