//! Measures whether the host has starved a node during a check.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::context::Context;

/// A node counts as starved if its vCPUs have waited for the host for this share of the time. An idle node never does.
const STARVED_SHARE: f64 = 0.5;

/// How long the vCPUs of each node had waited for a CPU of the host, at one moment.
pub(super) struct CpuWaits {
    at: Instant,
    by_node: BTreeMap<String, Duration>,
}

impl CpuWaits {
    pub(super) fn now(cx: &Context) -> Self {
        let nodes = cx.members().into_iter();
        let by_node = nodes.filter_map(|node| Some((node.name.clone(), cx.recorder.cpu_wait(&node.name)?))).collect();
        Self { at: Instant::now(), by_node }
    }

    /// Describes the node that has waited longest until `later`, if it counts as starved.
    pub(super) fn until(&self, later: &Self) -> Option<String> {
        let since =
            |(node, before): (&String, &Duration)| Some((later.by_node.get(node)?.checked_sub(*before)?, node.clone()));
        let (waited, node) = self.by_node.iter().filter_map(since).max()?;
        let share = waited.div_duration_f64(later.at - self.at);
        let percent = 100.0 * share;
        (share >= STARVED_SHARE)
            .then(|| format!("the host was short of CPU: the vCPUs of {node} waited for {percent:.0} % of the check"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_waits_during_the_check_count() {
        let began = Instant::now();
        let at = |second: u64, waited_s: [u64; 2]| CpuWaits {
            at: began + Duration::from_secs(second),
            by_node: ["a", "b"].map(str::to_owned).into_iter().zip(waited_s.map(Duration::from_secs)).collect(),
        };
        let before = at(0, [500, 0]);
        assert_eq!(before.until(&at(100, [510, 49])), None);

        let expected = "the host was short of CPU: the vCPUs of b waited for 70 % of the check";
        assert_eq!(before.until(&at(100, [510, 70])).as_deref(), Some(expected));
    }
}
