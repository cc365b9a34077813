//! Notifies waiters that a k3s is making no progress, however much time is left. This raises the alarm or, during a
//! deliberate disturbance, notifies only the step that caused it.

use guest::answers::output::quoted;
use jiff::Timestamp;
use record::event::EventKind;
use record::exit::Blame;
use record::failure::Failure;

use super::crash_loop::StuckK3s;
use super::{Recorder, Shared, lock};
use crate::alarm::Alarm;

impl Recorder {
    /// Watches a k3s that was started at guest uptime `since_us`, and raises the alarm if it keeps exiting without
    /// progress. No alarm is raised while a deliberate disturbance may be the cause: see [`Recorder::k3s_is_stuck`].
    pub fn expect_k3s(&self, node: &str, unit: &str, since_us: u64) {
        self.shared.given_up.send_modify(|given_up| drop(given_up.remove(node)));
        lock(&self.shared.starts).expect(node, unit, since_us);
    }

    /// Waits until the k3s of a node is considered stuck, and returns the reason.
    pub async fn k3s_is_stuck(&self, node: &str) -> Failure {
        let mut changes = self.shared.given_up.subscribe();
        loop {
            let stuck = changes.borrow_and_update().get(node).map(Alarm::to_failure);
            if let Some(failure) = stuck {
                return failure;
            }
            // `self` holds the sender, so the channel stays open.
            let _ = changes.changed().await;
        }
    }
}

impl Shared {
    /// Marks a k3s as stuck, and raises the alarm unless a disturbance may be the cause.
    pub(super) fn mark_stuck(&self, node: &str, unit: &str, at: Timestamp, hopeless: &StuckK3s) {
        let StuckK3s { ends, same, fatal_message } = hopeless;
        let how = if *same { "with the same error" } else { "" };
        let name = format!("{} exited {ends} times in a row {how}", quoted(unit));
        let name = name.trim_end().to_owned();
        let line = quoted(&self.record.redactor().clean(fatal_message));
        let meaning = format!("{name}, and made no progress in between; giving up");
        let alarm = Alarm::Fatal { node: Some(node.to_owned()), meaning, line: line.clone(), blame: Blame::Product };
        self.given_up.send_modify(|given_up| drop(given_up.insert(node.to_owned(), alarm.clone())));
        if self.is_disturbed(node) || self.is_installing() {
            return;
        }
        self.sink.emit(EventKind::FatalSign {
            node: Some(node.to_owned()),
            id: None,
            name,
            rule: "no progress".to_owned(),
            printed_at: Some(at),
            line,
        });
        self.bell.ring(alarm);
    }
}
