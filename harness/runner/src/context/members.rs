//! Tracks the state of the nodes, and which are in the cluster: initially those that formed it, then as steps make nodes join or leave.

use std::sync::PoisonError;

use model::plan::NodePlan;
use model::scenario::Role;
use model::scenario::steps::{Down, Members, NodeChange, NodeState};
use record::exit::Blame;
use record::failure::Failure;

use super::Context;

impl Context {
    /// Reads or changes which nodes are in the cluster.
    pub(crate) fn with_members<T>(&self, action: impl FnOnce(&mut Members) -> T) -> T {
        action(&mut self.members.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// What steps have done to a node.
    pub(crate) fn node(&self, name: &str) -> NodeState {
        self.with_members(|members| members.state(name))
    }

    pub(crate) fn change_node(&self, name: &str, change: NodeChange) {
        self.with_members(|members| members.change(name, change));
    }

    /// The members whose k3s runs.
    pub(crate) fn running_members(&self) -> Vec<&NodePlan> {
        let is_running = |state: NodeState| state.down().is_none() && !state.has_failed_disks();
        self.members().into_iter().filter(|node| is_running(self.node(&node.name))).collect()
    }

    /// The members whose k3s has been started by systemd, but has not been seen to be up.
    pub(crate) fn starting_nodes(&self) -> Vec<String> {
        let names = self.members().into_iter().map(|node| node.name.clone());
        names.filter(|name| self.node(name).down() == Some(Down::Starting)).collect()
    }

    /// The nodes of the cluster, in the plan's order.
    pub(crate) fn members(&self) -> Vec<&NodePlan> {
        self.with_members(|members| self.plan.nodes.iter().filter(|node| members.is_in(&node.name)).collect())
    }

    /// The servers of the cluster.
    pub(crate) fn servers(&self) -> Vec<&NodePlan> {
        self.members().into_iter().filter(|node| node.role == Role::Server).collect()
    }

    /// The servers of the cluster that serve the API.
    pub(crate) fn api_servers(&self) -> Vec<&NodePlan> {
        self.servers().into_iter().filter(|node| node.parts().control_plane).collect()
    }

    /// The servers that are members of the cluster's etcd, if it has one.
    pub(crate) fn etcd_members(&self) -> Vec<&NodePlan> {
        self.servers().into_iter().filter(|node| self.is_etcd_member(node)).collect()
    }

    /// Whether a node is a member of the cluster's etcd when it is in the cluster.
    pub(crate) fn is_etcd_member(&self, node: &NodePlan) -> bool {
        self.has_etcd() && node.parts().etcd
    }

    /// The first server of the cluster, which others join.
    ///
    /// # Errors
    /// A harness bug: scenarios that need a server but have none are rejected earlier.
    pub(crate) fn first_server(&self) -> Result<&NodePlan, Failure> {
        let first = self.servers().into_iter().next();
        first.ok_or_else(|| Failure::new(Blame::Harness, "the cluster has no server"))
    }

    /// The first server of the cluster that serves the API. Agents join through it.
    ///
    /// # Errors
    /// As for [`Context::first_server`].
    pub(crate) fn first_api(&self) -> Result<&NodePlan, Failure> {
        let first = self.api_servers().into_iter().next();
        first.ok_or_else(|| Failure::new(Blame::Harness, "no server in the cluster runs the control plane"))
    }

    /// Whether the cluster's datastore is the etcd of its own servers.
    pub(crate) fn has_etcd(&self) -> bool {
        self.with_members(|members| members.has_etcd())
    }
}
