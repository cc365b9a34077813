//! Records the [`Changes`] that steps make.

use std::collections::BTreeSet;
use std::time::Duration;

use model::plan::NodePlan;
use model::scenario::steps::{Down, NodeChange};
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;

use super::{Steps, lock};
use crate::context::changes::{Changes, FILE, write};

const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

impl Steps<'_> {
    pub(super) fn with_changes<T>(&self, access: impl FnOnce(&mut Changes) -> T) -> T {
        access(&mut lock(&self.changes))
    }

    /// Writes the changes to the lab's folder, if there are new ones. An error does not fail the step.
    pub(super) async fn save_changes(&self) {
        let names = |nodes: Vec<&NodePlan>| nodes.into_iter().map(|node| node.name.clone()).collect::<BTreeSet<_>>();
        let (members, formed) = (names(self.cx.members()), names(self.cx.plan.members().collect()));
        let has_begun_etcd = self.cx.has_etcd() && !self.cx.plan.datastore.is_etcd();
        let nodes = self.cx.plan.nodes.iter();
        let down = nodes.filter_map(|node| Some((node.name.clone(), self.cx.node(&node.name).down()?))).collect();
        let text = self.with_changes(|changes| {
            changes.down = down;
            changes.has_begun_etcd = has_begun_etcd;
            changes.new_cluster = changes.new_cluster.take().map(|_| members.clone());
            changes.members = Some(members).filter(|members| *members != formed);
            serde_json::to_vec(changes)
        });
        let write = async {
            let text =
                text.map_err(|error| Failure::from_error(Blame::Harness, "failed to encode the changes", &error))?;
            if *lock(&self.written_changes) == text {
                return Ok(());
            }
            let (folder, copy) = (self.host_context.lab_folder.clone(), text.clone());
            let written = blocking(move || write(&folder, &copy)).await;
            written
                .map_err(|error| Failure::from_error(Blame::Environment, format!("failed to write {FILE}"), &error))?;
            *lock(&self.written_changes) = text;
            Ok(())
        };
        // Neither the alarm nor an interrupt cancels this: the lab may be kept anyway.
        let written = tokio::time::timeout(WRITE_TIMEOUT, write).await.unwrap_or_else(|_| {
            Err(Failure::environment(format!("timed out after {} s while writing {FILE}", WRITE_TIMEOUT.as_secs())))
        });
        if let Err(failure) = written {
            let why = failure.one_line();
            self.cx
                .sink
                .warn(format!("failed to save the changes made by steps, so a frozen lab will not have them: {why}"));
        }
    }

    /// Whether a machine does not run, because it is switched off or paused.
    pub(super) fn is_off(&self, node: &str) -> bool {
        self.cx.node(node).is_off()
    }

    /// Whether a node's k3s runs or is starting, as far as steps are concerned.
    pub(super) fn may_run_k3s(&self, node: &str) -> bool {
        self.cx.node(node).down() != Some(Down::Stopped) && !self.is_off(node)
    }

    /// Whether k3s starts when this switched-off machine boots.
    pub(super) fn starts_k3s(&self, node: &str) -> bool {
        self.cx.node(node).down() == Some(Down::Off { starts_k3s: true })
    }

    pub(super) fn mark_down(&self, node: &str, how: Down) {
        self.cx.change_node(node, NodeChange::Down(how));
    }

    pub(super) fn mark_booting(&self, node: &str) {
        self.cx.change_node(node, NodeChange::Booting);
        self.cx.change_node(node, NodeChange::FreshStart(record::run_clock::now()));
    }

    pub(super) fn mark_up(&self, node: &str) {
        self.cx.change_node(node, NodeChange::Up);
    }

    pub(super) fn has_failed_disks(&self, node: &str) -> bool {
        self.cx.node(node).has_failed_disks()
    }

    /// Suppresses alarms for errors caused by nodes that are down, or whose disks have failed. Nodes that have left the cluster do not count.
    pub(super) fn update_outages(&self) {
        let mut down: Vec<&NodePlan> = self.cx.plan.nodes.iter().collect();
        let is_down = |node: &NodePlan| self.cx.node(&node.name).down().is_some();
        let counts =
            |node: &NodePlan| !node.role.in_cluster() || self.cx.with_members(|members| members.is_in(&node.name));
        down.retain(|node| (is_down(node) && counts(node)) || self.has_failed_disks(&node.name));
        let mut outages = lock(&self.outages);
        outages.retain(|name, _| down.iter().any(|node| node.name == *name));
        for node in down {
            let cause = format!("taking {} down", node.name);
            let announce = || self.cx.recorder.announce_disturbance_of(&node.name, node.role).by(cause);
            outages.entry(node.name.clone()).or_insert_with(announce);
        }
    }
}
