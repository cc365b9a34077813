//! Tracks the nodes that a fault has cut off, so that steps use the API of another server. A server that is cut off
//! still accepts the harness's connections, but its answers are stale, or never come.

use model::plan::NodePlan;
use model::scenario::steps::NodeChange;
pub(super) use model::scenario::steps::Unreachable;

use super::Steps;

/// Marks nodes as unreachable until it is dropped. Marks of nested faults add up.
#[must_use = "the nodes count as reachable again as soon as this value is dropped"]
pub(super) struct UnreachableNodes<'a> {
    steps: &'a Steps<'a>,
    nodes: Vec<String>,
    how: Unreachable,
}

impl Drop for UnreachableNodes<'_> {
    fn drop(&mut self) {
        self.nodes.iter().for_each(|node| self.steps.cx.change_node(node, NodeChange::Reconnected(self.how)));
    }
}

impl Steps<'_> {
    pub(super) fn mark_unreachable(&self, nodes: &[String], how: Unreachable) -> UnreachableNodes<'_> {
        nodes.iter().for_each(|node| self.cx.change_node(node, NodeChange::CutOff(how)));
        UnreachableNodes { steps: self, nodes: nodes.to_vec(), how }
    }

    /// How far a node is out of reach now; `None` if no fault has marked it.
    pub(super) fn unreachable(&self, node: &str) -> Option<Unreachable> {
        self.cx.node(node).unreachable()
    }

    /// Sorts servers so that the most reachable come first, and leaves out those that are known to be worse off than
    /// the first. Some always remain: a cluster's only server has the only API, even behind a partition.
    pub(super) fn most_reachable<'n>(&self, mut servers: Vec<&'n NodePlan>) -> Vec<&'n NodePlan> {
        servers.sort_by_key(|server| self.unreachable(&server.name));
        let best = servers.first().and_then(|server| self.unreachable(&server.name));
        servers.retain(|server| self.unreachable(&server.name) <= best.max(Some(Unreachable::Possibly)));
        servers
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::steps::tests::Bench;

    #[tokio::test]
    async fn steps_use_the_servers_that_faults_affect_least() {
        let bench = Bench::new(json!([])).await;
        let steps = bench.steps();
        let used = || -> Vec<&str> {
            steps.most_reachable(bench.cx.api_servers()).into_iter().map(|server| server.name.as_str()).collect()
        };
        let mark = |node: &str, how| steps.mark_unreachable(&[node.to_owned()], how);
        let unplugged = mark("server-1", Unreachable::Possibly);
        assert_eq!(used(), ["server-2", "server-1"]);
        let (outer, inner) = (mark("server-1", Unreachable::FromPeers), mark("server-1", Unreachable::FromPeers));
        drop(inner);
        assert_eq!(used(), ["server-2"]);
        let paused = mark("server-2", Unreachable::Entirely);
        assert_eq!(used(), ["server-1"]);
        drop((unplugged, outer, paused));
        assert_eq!(used(), ["server-1", "server-2"]);
    }
}
