//! Tells the restarts of k3s that follow a deliberate kill from those after a crash.

use std::collections::BTreeMap;

use guest::answers::journal::JournalEntry;

use super::{Recorder, lock};

/// How systemd logs the end of a process by SIGKILL: its `EXIT_CODE` and `EXIT_STATUS`.
const KILLED: (Option<&str>, Option<&str>) = (Some("killed"), Some("9"));

/// The kills whose restart has not been logged yet, by node.
#[derive(Debug, Default)]
pub(super) struct Kills(BTreeMap<String, Progress>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Announced,
    Exited,
}

impl Kills {
    /// Handles an entry about k3s's `unit`. Returns whether it is the restart after a deliberate kill.
    pub(super) fn take(&mut self, node: &str, unit: &str, entry: &JournalEntry) -> bool {
        let Some(progress) = self.0.get_mut(node) else { return false };
        if entry.process_exited(unit) && (entry.exit_code.as_deref(), entry.exit_status.as_deref()) == KILLED {
            *progress = Progress::Exited;
        }
        // A step may start k3s before systemd does.
        if *progress == Progress::Exited && (entry.restart_scheduled(unit) || entry.unit_starting(unit)) {
            self.0.remove(node);
            return entry.restart_scheduled(unit);
        }
        false
    }
}

impl Recorder {
    /// Announces that a node's k3s is about to be killed, so that its restart does not count as a crash.
    pub fn announce_kill(&self, node: &str) {
        lock(&self.shared.kills).0.insert(node.to_owned(), Progress::Announced);
    }
}
