//! Keeps what an image's k3s has logged before the sanitize phase out of the evidence.
//!
//! That k3s ran without the lab's network and flags, so its errors say nothing about the run. Its lines get a file of
//! their own, and its restarts a single warning.

use std::time::Duration;

use guest::answers::journal::JournalEntry;
use support::text::count_of;

use super::{Recorder, Shared, lock};

/// The file in a node's folder. It is not named `.log`, so that `harness diagnose` skips it, too.
const FILE: &str = "k3s-before-sanitize.txt";
const FILE_MAX_BYTES: u64 = 4 * 1024 * 1024;

#[derive(Default)]
pub(super) struct EarlyK3s {
    /// The guest's uptime by which it was stopped.
    stopped_at: Option<Duration>,
    restarts: u32,
    log: Option<record::RecordLog>,
}

impl Recorder {
    /// Sets aside the entries of k3s's units in a node's journal, up to [`Recorder::early_k3s_stopped`].
    pub fn set_aside_early_k3s(&self, node: &str) {
        lock(&self.shared.early_k3s).insert(node.to_owned(), EarlyK3s::default());
    }

    /// Notes the guest's uptime at which the image's k3s was gone.
    pub fn early_k3s_stopped(&self, node: &str, uptime: Duration) {
        if let Some(early) = lock(&self.shared.early_k3s).get_mut(node) {
            early.stopped_at = Some(uptime);
        }
    }
}

impl Shared {
    /// Takes an entry if it belongs to the image's k3s. `line` is its form in a file, without secrets.
    pub(super) fn takes_early_entry(&self, node: &str, entry: &JournalEntry, line: impl FnOnce() -> String) -> bool {
        let mut all = lock(&self.early_k3s);
        let Some(early) = all.get_mut(node) else { return false };
        if early.stopped_at.is_some_and(|stopped| Duration::from_micros(entry.monotonic_us) > stopped) {
            if early.restarts > 0 {
                let restarts = count_of(early.restarts, "time");
                self.sink.warn(format!(
                    "{node}: the image's k3s was restarted {restarts} before the harness stopped it; its log does not \
                     count as evidence, and is in nodes/{node}/{FILE}"
                ));
            }
            all.remove(node);
            return false;
        }
        let Some(unit) = entry.unit.as_deref().filter(|unit| k3s::units::is_k3s(unit)) else { return false };
        early.restarts += u32::from(entry.restart_scheduled(unit));
        early.log.get_or_insert_with(|| self.record.log(&format!("nodes/{node}/{FILE}"), FILE_MAX_BYTES)).line(line());
        true
    }
}
