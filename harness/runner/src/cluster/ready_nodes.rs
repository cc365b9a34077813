//! Waits until nodes are Ready with their roles, and describes them in a few words.

use crate::context::Context;
use guest::cluster::{ClusterApi, ExpectedNode, NodeState, WatchNote};
use model::plan::NodePlan;
use record::event::Part;

/// Limits on the description of nodes, in nodes and in characters: an API's answer may be long, and it is reported often.
const DESCRIBED_MAX: usize = 12;

const DESCRIBED_CHARS: usize = 2_000;

/// Waits by list and watch until the nodes are Ready with their roles. Reports as progress what is missing.
pub(crate) async fn wait_ready(cx: &Context, part: &Part, api: &ClusterApi, wanted: &[ExpectedNode]) -> Vec<NodeState> {
    api.wait_nodes_ready(wanted, |note| {
        let message = match note {
            WatchNote::Nodes(nodes) => format!("{}{}", describe(nodes), missing_roles(wanted, nodes)),
            WatchNote::ApiError(error) => format!("the API is unavailable, retrying: {error}"),
        };
        cx.part_progress(part, cx.record.redactor().clean(&message));
    })
    .await
}

/// Describes the role labels that Ready nodes still lack.
fn missing_roles(wanted: &[ExpectedNode], nodes: &[NodeState]) -> String {
    let missing = |node: &NodeState| {
        let expected = wanted.iter().find(|expected| expected.name == node.name)?;
        let role = expected.roles.iter().find(|role| !node.roles.contains(*role))?;
        Some(format!("; {} does not have the {role} role label yet", node.name))
    };
    nodes.iter().filter(|node| node.ready).filter_map(missing).collect()
}

/// The node object that the API has to show for a node of the plan. Unless `has_cni`, a node of a cluster that forms
/// without a CNI does not have to be Ready yet.
#[must_use]
pub(crate) fn expected(cx: &Context, node: &NodePlan, has_cni: bool) -> ExpectedNode {
    let roles = node.roles(cx.has_etcd()).into_iter().map(str::to_owned).collect();
    ExpectedNode { name: node.k3s_name().to_owned(), roles, may_lack_cni: cx.plan.forms_without_cni && !has_cni }
}

/// Nodes in a few words: `server-1 Ready (control-plane, etcd), server-2 NotReady: …`.
#[must_use]
pub(crate) fn describe(nodes: &[NodeState]) -> String {
    if nodes.is_empty() {
        return "no node has registered yet".to_owned();
    }
    let one = |node: &NodeState| {
        let roles = node.roles.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        if node.ready && roles.is_empty() {
            format!("{} Ready", node.name)
        } else if node.ready {
            format!("{} Ready ({roles})", node.name)
        } else {
            format!("{} NotReady: {}", node.name, node.reason)
        }
    };
    let mut summary = nodes.iter().take(DESCRIBED_MAX).map(one).collect::<Vec<_>>().join("; ");
    if let Some((end, _)) = summary.char_indices().nth(DESCRIBED_CHARS) {
        summary.truncate(end);
        summary.push('…');
    }
    match nodes.len().saturating_sub(DESCRIBED_MAX) {
        0 => summary,
        more => format!("{summary}; and {more} more"),
    }
}

/// A node's object, by its address: an installer may have chosen any name, and any network of the lab. An earlier
/// installation may have left another object behind.
pub(crate) fn object_of<'a>(node: &NodePlan, seen: &'a [NodeState]) -> Option<&'a NodeState> {
    let own = seen.iter().filter(|one| one.internal_ips.first().is_some_and(|ip| node.has_address(*ip)));
    own.max_by_key(|one| one.ready)
}
