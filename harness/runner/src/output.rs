//! How the runner's caller learns what to show.

use std::time::Duration;

use images::download::DownloadEvent;
use lab::inventory::LabRecord;
use record::RecordLog;
use record::event::{Event, EventKind, EventSink, Events};
use record::run_result::RunReport;

/// Shows a run to the user. Methods may block, for example on a stopped terminal.
pub trait Output: Send + Sync {
    /// Creates the reporter for the events of one run.
    fn reporter(&self) -> Box<dyn Reporter>;
    fn download(&self, event: &DownloadEvent);
    /// Progress in reading a disk image of the user's own, before the run starts.
    fn disk_progress(&self, what: &str);
    fn on_run_finished(&self, run: &Finished);
    fn on_lab_thawed(&self);
    /// This is the last call: the process then gives up its terminal.
    fn on_lab_kept(&self, lab: &LabRecord, keep_for: Duration);
}

/// Turns events into output, one by one.
pub trait Reporter: Send {
    /// Handles the next event. Must not fail: losing a reader must not end the run.
    fn event(&mut self, event: &Event);
}

/// The end of a run.
pub struct Finished {
    pub report: RunReport,
    /// Why `verdict.json` could not be written.
    pub save_error: Option<String>,
    /// The name for `harness thaw`, if the lab was frozen.
    pub frozen_as: Option<String>,
}

/// Passes every event to `log` and `reporter` until the run has finished.
///
/// The reporter runs on a separate thread, so that a stopped terminal or an idle pager blocks neither the run nor its
/// records. That thread's queue is bounded like the event queue.
pub(crate) async fn deliver(mut events: Events, mut reporter: Box<dyn Reporter>, log: Option<RecordLog>) {
    let (show, mut to_show) = EventSink::new();
    let shown = on_thread(move || {
        while let Some(event) = to_show.recv_blocking() {
            reporter.event(&event);
        }
    });
    while let Some(event) = events.recv().await {
        if let Some(log) = &log {
            match serde_json::to_string(&event) {
                Ok(line) => log.line(line),
                Err(error) => tracing::warn!(%error, "failed to encode an event"),
            }
        }
        let last = matches!(event.event, EventKind::RunFinished { .. });
        show.pass(event);
        if last {
            break;
        }
    }
    drop(show);
    shown.await;
}

/// Starts `show` on a thread of its own at once, so that a blocked terminal does not block signal handling.
pub(crate) fn on_thread<F: FnOnce() + Send + 'static>(show: F) -> impl Future<Output = ()> + use<F> {
    let (finished, done) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        show();
        // The caller may have stopped waiting.
        let _ = finished.send(());
    });
    async { done.await.unwrap_or_default() }
}
