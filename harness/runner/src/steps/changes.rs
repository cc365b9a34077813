//! Records the [`Changes`] that steps make.

use std::collections::BTreeSet;
use std::time::Duration;

use model::plan::NodePlan;
use model::scenario::steps::Members;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;

use super::reach::Unreachable;
use super::{Steps, lock};
use crate::context::changes::{Changes, Down, FILE, write};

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
        let text = self.with_changes(|changes| {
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
                .warn(format!("failed to save the changes made by steps, so `harness step` will not see them: {why}"));
        }
    }

    /// Whether a machine does not run, because it is switched off or paused.
    pub(super) fn is_off(&self, node: &str) -> bool {
        self.with_changes(|changes| changes.is_off(node)) || self.is_paused(node)
    }

    /// The members whose k3s runs.
    pub(crate) fn running_members(&self) -> Vec<&NodePlan> {
        let mut members = self.cx.members();
        self.with_changes(|changes| members.retain(|node| !changes.down.contains_key(&node.name)));
        members.retain(|node| !self.has_failed_disks(&node.name));
        members
    }

    /// Whether a node's k3s runs or is starting, as far as steps are concerned.
    pub(super) fn may_run_k3s(&self, node: &str) -> bool {
        let is_stopped = self.with_changes(|changes| changes.down.get(node) == Some(&Down::Stopped));
        !is_stopped && !self.is_off(node)
    }

    pub(super) fn is_paused(&self, node: &str) -> bool {
        self.unreachable(node) == Some(Unreachable::Entirely)
    }

    /// Marks in `members` the machines that steps have switched off.
    pub(super) fn mark_off_machines(&self, members: &mut Members) {
        let off = self.cx.plan.nodes.iter().filter(|node| self.is_off(&node.name));
        off.for_each(|node| members.set_off(&node.name));
    }

    /// Whether k3s starts when this switched-off machine boots.
    pub(super) fn starts_k3s(&self, node: &str) -> bool {
        self.with_changes(|changes| matches!(changes.down.get(node), Some(Down::Off { starts_k3s: true })))
    }

    pub(super) fn mark_down(&self, node: &str, how: Down) {
        self.with_changes(|changes| changes.down.insert(node.to_owned(), how));
    }

    /// Records that a machine boots. If it was off or its k3s was stopped, that k3s is not up yet.
    pub(super) fn mark_booting(&self, node: &str) {
        self.with_changes(|changes| changes.down.get_mut(node).map(|state| *state = Down::Starting));
        self.cx.remarks().note_fresh_start(node, record::run_clock::now());
    }

    pub(super) fn mark_up(&self, node: &str) {
        self.with_changes(|changes| changes.down.remove(node));
    }

    /// Whether a step has made a node's disks fail, and the node has not recovered from that.
    pub(super) fn has_failed_disks(&self, node: &str) -> bool {
        self.cx.remarks().failed_disks.affect(node)
    }

    /// Suppresses alarms for errors caused by nodes that are down, or whose disks have failed. Nodes that have left the cluster do not count.
    pub(super) fn update_outages(&self) {
        let mut down: Vec<&NodePlan> = self.cx.plan.nodes.iter().collect();
        let is_down = |node: &NodePlan| self.with_changes(|changes| changes.down.contains_key(&node.name));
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
