//! Tracks which nodes are in the cluster: initially those that formed it, then as steps make nodes join or leave.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use guest::Guest;
use guest::cluster::{ClusterApi, ClusterError, NodeState};
use model::plan::NodePlan;
use model::scenario::Role;
use model::scenario::steps::Members;
use record::exit::Blame;
use record::failure::Failure;

use crate::formation::cluster_access::{Access, read_access};
use crate::formation::context::Context;
use crate::steps::Changes;

impl Context {
    /// Reads or changes which nodes are in the cluster.
    pub fn with_members<T>(&self, action: impl FnOnce(&mut Members) -> T) -> T {
        action(&mut self.members.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The nodes of the cluster, in the plan's order.
    pub fn members(&self) -> Vec<&NodePlan> {
        self.with_members(|members| self.plan.nodes.iter().filter(|node| members.is_in(&node.name)).collect())
    }

    /// The servers of the cluster.
    pub fn servers(&self) -> Vec<&NodePlan> {
        self.members().into_iter().filter(|node| node.role == Role::Server).collect()
    }

    /// The servers of the cluster that serve the API.
    pub fn api_servers(&self) -> Vec<&NodePlan> {
        self.servers().into_iter().filter(|node| node.parts().control_plane).collect()
    }

    /// The servers that are members of the cluster's etcd, if it has one.
    pub fn etcd_members(&self) -> Vec<&NodePlan> {
        self.servers().into_iter().filter(|node| self.is_etcd_member(node)).collect()
    }

    /// Whether a node is a member of the cluster's etcd when it is in the cluster.
    pub fn is_etcd_member(&self, node: &NodePlan) -> bool {
        self.has_etcd() && node.parts().etcd
    }

    /// The first server of the cluster, which others join.
    ///
    /// # Errors
    /// A harness bug: scenarios that need a server but have none are rejected earlier.
    pub fn first_server(&self) -> Result<&NodePlan, Failure> {
        let first = self.servers().into_iter().next();
        first.ok_or_else(|| Failure::new(Blame::Harness, "the cluster has no server"))
    }

    /// The first server of the cluster that serves the API. Agents join through it.
    ///
    /// # Errors
    /// As for [`Context::first_server`].
    pub(super) fn first_api(&self) -> Result<&NodePlan, Failure> {
        let first = self.api_servers().into_iter().next();
        first.ok_or_else(|| Failure::new(Blame::Harness, "no server of the cluster has the control plane"))
    }

    /// Whether the cluster's datastore is the etcd of its own servers.
    pub fn has_etcd(&self) -> bool {
        self.with_members(|members| members.has_etcd())
    }
}

/// Reads the credentials of a cluster that steps have changed, and which nodes are in it now.
///
/// # Errors
/// The last server's failure, if no server has credentials.
pub async fn read_access_and_members(
    cx: &Context,
    guests: &BTreeMap<String, Guest>,
    changes: &Changes,
) -> Result<Access, Failure> {
    let mut found = None;
    let leads = |node: &&NodePlan| node.parts().control_plane && changes.may_lead_to_cluster(&node.name);
    let servers: Vec<&NodePlan> = cx.plan.nodes.iter().filter(leads).collect();
    let mut last = if servers.iter().all(|server| changes.is_off(&server.name)) {
        Failure::new(Blame::Configuration, "all servers of the cluster are switched off")
            .hint("only `harness run` can switch them on, by the step `node: on`")
    } else {
        Failure::environment("no server of the cluster answers")
    };
    for server in servers {
        let Some(guest) = guests.get(&server.name) else { continue };
        let access = match read_access(cx, guest).await {
            Ok(access) => access,
            // A server that has left the cluster has no credentials any more.
            Err(failure) => {
                last = failure;
                continue;
            }
        };
        match nodes_by(guest, &access).await {
            Ok(nodes) => {
                update_members(cx, &nodes);
                return Ok(access);
            }
            Err(error) => drop(found.get_or_insert((access, error.to_string()))),
        }
    }
    let (access, why) = found.ok_or(last)?;
    changes.restore_members(cx);
    cx.sink.warn(format!(
        "the nodes are taken to be those that were in the cluster after the last step, since its API does not tell: {why}"
    ));
    Ok(access)
}

async fn nodes_by(guest: &Guest, access: &Access) -> Result<Vec<NodeState>, ClusterError> {
    ClusterApi::new(guest, &access.admin)?.nodes().await
}

fn update_members(cx: &Context, nodes: &[NodeState]) {
    cx.with_members(|members| {
        for node in &cx.plan.nodes {
            members.set(&node.name, nodes.iter().any(|seen| seen.name == node.name));
        }
        if nodes.iter().any(|node| node.roles.iter().any(|role| role == k3s::labels::ETCD_ROLE)) {
            members.begin_etcd();
        }
    });
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::steps::tests::Bench;

    #[tokio::test]
    async fn a_server_that_does_not_answer_is_not_called_switched_off() {
        let bench = Bench::new(json!([])).await;
        let why = async |down: Value| {
            let changes: Changes = serde_json::from_value(json!({ "down": down })).unwrap();
            let failure = read_access_and_members(&bench.cx, &BTreeMap::new(), &changes).await.unwrap_err();
            (failure.blame, failure.chain)
        };
        let off = json!({"off": {"starts_k3s": true}});
        let (blame, chain) = why(json!({"server-1": off})).await;
        assert_eq!((blame, chain.join(": ").as_str()), (Blame::Environment, "no server of the cluster answers"));
        let (blame, chain) = why(json!({"server-1": off, "server-2": off})).await;
        assert_eq!(blame, Blame::Configuration, "{chain:?}");
    }
}
