//! Records what a run finds in the machines that boot from the user's own disks, and what it changes in them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use guest::quote;
use k3s::own_image::{DISK, SYNC};
use model::plan::NodePlan;
use record::event::EventKind;
use record::machines::{FoundK3s, MachineChange};

use crate::context::Context;

/// What has been recorded so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct MachineNotes {
    pub(crate) changes: Vec<MachineChange>,
    pub(crate) k3s: Vec<FoundK3s>,
}

/// The notes of a run, shared with the code that reports it if it is aborted.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedNotes(Arc<Mutex<MachineNotes>>);

impl SharedNotes {
    fn lock(&self) -> MutexGuard<'_, MachineNotes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn so_far(&self) -> MachineNotes {
        self.lock().clone()
    }
}

impl Context {
    /// Records a change that the harness has made to a node's machine, in the past tense: `set the host name to
    /// server-1`. It becomes an event, and is listed in `verdict.json` and the reports. A repeated change is listed
    /// once. Changes to a machine with the harness's own image are not recorded.
    pub(crate) fn changed(&self, node: &str, what: impl Into<String>) {
        if self.plan.node(node).is_none_or(|node| node.own_image.is_none()) {
            return;
        }
        let what = self.record.redactor().clean(&what.into()).into_owned();
        let change = MachineChange { node: node.to_owned(), what };
        let mut notes = self.machines.lock();
        if !notes.changes.contains(&change) {
            notes.changes.push(change.clone());
            self.sink.emit(EventKind::MachineChanged(change));
        }
    }

    /// Records the k3s that a node's image contains, or that an installer has set up.
    pub(crate) fn found_k3s(&self, found: FoundK3s) {
        let mut notes = self.machines.lock();
        if !notes.k3s.contains(&found) {
            notes.k3s.push(found.clone());
            self.sink.emit(EventKind::K3sFound(found));
        }
    }
}

/// The command that syncs only the files and folders that follow it. The harness's own images have GNU's `sync`.
pub(crate) fn sync_command(node: &NodePlan) -> &'static str {
    if node.has_agent() { SYNC } else { "sync" }
}

/// The command that copies a file to the harness's disk, if the node has one. The file is restored from there after a boot
/// that has discarded changes.
pub(crate) fn keep(node: &NodePlan, path: &str) -> String {
    if !node.has_agent() {
        return "true".to_owned();
    }
    format!("kept={DISK}/files{0}; mkdir -p \"${{kept%/*}}\" && cp -p {0} \"$kept\"", quote(path))
}
