//! Steps with `on: leader` or `on: followers`, whose nodes etcd chooses.

use super::{Action, EtcdRole, K3sAction, Members, NodeAction, OnNodes, Refusal, Step};

impl Step {
    /// Takes `leader` or `followers` as a name, if a machine has that name.
    pub fn prefer_node_name(&mut self, members: &Members) {
        if let OnNodes::Etcd(role) = self.on
            && members.machine(role.as_str()).is_some()
        {
            self.on = OnNodes::Named(vec![role.as_str().to_owned()]);
        }
    }
}

impl Members {
    /// Checks that a step can select its nodes by their role in etcd, if it does.
    pub(super) fn check_etcd_role(&self, step: &Step) -> Result<(), Refusal> {
        let OnNodes::Etcd(role) = step.on else { return Ok(()) };
        let word = role.as_str();
        let refused = |message: String, expected| Err(Refusal { option: step.nodes_option(), message, expected });

        if self.etcd_size() == 0 {
            return refused(format!("`{word}` requires embedded etcd"), "a cluster with `datastore: etcd`, or names");
        }
        if role == EtcdRole::Followers && self.etcd_size() == 1 {
            return refused("etcd has only one member at this step, and so no followers".to_owned(), "`leader`");
        }
        match &step.action {
            Action::Node(NodeAction::On | NodeAction::Disks(_)) => {
                refused(format!("a server that is off is not among `{word}`"), "`servers`, or names")
            }
            Action::K3s(k3s) if k3s.action.changes_members() => {
                let action = k3s.action.as_str();
                refused(format!("`{word}` cannot be used with `k3s: {action}`, which changes the members"), "names")
            }
            _ => Ok(()),
        }
    }
}

impl K3sAction {
    /// Whether nodes join or leave. The cluster's members at each step must be known before the run.
    pub(super) fn changes_members(self) -> bool {
        matches!(self, Self::Join | Self::Leave | Self::Rejoin | Self::Restore)
    }
}
