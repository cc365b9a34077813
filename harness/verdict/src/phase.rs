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

/// Computes the duration of each phase from those of its parts, such as one part per node. Phases that nodes run
/// concurrently take the longest part, and other phases the sum. Phases are returned in order of first appearance.
#[must_use]
pub fn times(parts: impl IntoIterator<Item = (Phase, u64)>) -> Vec<(Phase, u64)> {
    let mut times: Vec<(Phase, u64)> = Vec::new();
    for (part, elapsed_ms) in parts {
        let concurrent = matches!(part, Phase::Boot | Phase::Identify | Phase::Sanitize);
        match times.iter_mut().find(|(phase, _)| *phase == part) {
            Some((_, ms)) if concurrent => *ms = elapsed_ms.max(*ms),
            Some((_, ms)) => *ms += elapsed_ms,
            None => times.push((part, elapsed_ms)),
        }
    }
    times
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_parts_are_not_summed() {
        let parts = [(Phase::Boot, 3), (Phase::Join, 5), (Phase::Boot, 7), (Phase::Join, 6), (Phase::Boot, 1)];
        assert_eq!(times(parts), [(Phase::Boot, 7), (Phase::Join, 11)]);
    }
}
