//! A run with a run folder: creates its records, and completes them with the verdict.

use std::time::{Duration, Instant};

use camino::Utf8Path;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use images::Store;
use lab::{LabDirs, dirs};
use record::blocking::blocking;
use record::error::{CommandError, chain_of};
use record::event::{EventKind, Events};
use record::exit::Blame;
use record::run_result::RunReport;
use record::{RunDir, RunHeader};
use support::text::millis;

use super::session::Session;
use super::teardown::remove_folders;
use crate::formation::image::store_folder;
use crate::origin;
use crate::output::deliver;
use crate::signals::Signals;

/// Timeout for preparing the state folder, including removing the leftovers of killed runs.
const SETUP_MAX: Duration = Duration::from_secs(60);
/// Timeout for the image store's disk. The preflight phase waits longer, and reports an unresponsive disk.
const STORE_MAX: Duration = Duration::from_secs(10);
/// Timeout for adding the run to the history.
const HISTORY_MAX: Duration = Duration::from_secs(3);
/// How long a blocked terminal may delay the end of a run.
pub(super) const SHOW_MAX: Duration = Duration::from_secs(5);

/// Clones share the records.
#[derive(Clone)]
pub(super) struct OpenRun {
    pub(super) session: Session,
    pub(super) header: RunHeader,
    pub(super) record: RunDir,
    began: Instant,
    /// Completes when the last event has been shown.
    pub(super) delivered: Shared<BoxFuture<'static, ()>>,
}

impl OpenRun {
    /// Claims a lab's folders, completes `header`, and creates the records. Aborts on a signal, or if the state folder
    /// does not respond in time.
    pub(super) async fn begin(
        (session, events): (Session, Events),
        header: RunHeader,
        signals: &mut Signals,
    ) -> Result<(Self, LabDirs), CommandError> {
        let state = session.runner.folders.state.clone();
        let aborted = |blame, why: String| {
            CommandError::plain(blame, format!("{why} before the run started"))
                .hint(format!("the next run will clean up {state}; use --state-dir to choose another folder"))
        };
        tokio::select! {
            biased;
            created = Self::create(session, events, header) => created,
            signal = signals.next() => Err(aborted(Blame::Interrupted, format!("interrupted by {signal}"))),
            () = tokio::time::sleep(SETUP_MAX) => {
                let limit = SETUP_MAX.as_secs();
                Err(aborted(Blame::Environment, format!("the disk holding {state} did not respond within {limit} s")))
            }
        }
    }

    async fn create(session: Session, events: Events, header: RunHeader) -> Result<(Self, LabDirs), CommandError> {
        let (began, runner) = (Instant::now(), &session.runner);
        // A partial image or frozen cluster may occupy disk space that the records need.
        let store = store_folder(&runner.folders);
        let swept = tokio::time::timeout(STORE_MAX, blocking(move || Store::remove_leftovers(&store))).await;
        if let Ok(Err(error)) = swept {
            tracing::info!(error = chain_of(&error).join(": "), "failed to clean up the image store");
        }
        let claim = async {
            let folders = runner.folders.clone();
            for (lab, removed) in blocking(move || dirs::reap(&folders)).await {
                match removed.map_err(|error| chain_of(&error).join(": ")) {
                    Ok(()) => tracing::info!(lab, "removed the files of a killed run"),
                    Err(error) => tracing::warn!(lab, error, "failed to remove the files of a killed run"),
                }
            }
            session.claim_folders().await
        };
        let (dirs, origin) = tokio::join!(claim, origin::find(&session.supervisor, &runner.project_folder));
        let (dirs, started) = (dirs?, record::run_clock::now());
        let run = format!("{}-{}-{}", started.strftime("%Y%m%dT%H%M%SZ"), header.scenario, dirs.id());
        let header = RunHeader { run, lab: dirs.id().to_owned(), started, origin, ..header };
        let signals = Signals::open()?;
        let record = match session.create_records(&runner.folders.state, &header).await {
            Ok(record) => record,
            Err(error) => {
                let _ = remove_folders(dirs).await;
                return Err(error);
            }
        };
        signals.hurry(record.haste());
        let delivered = tokio::spawn(deliver(events, runner.output.reporter(), Some(record.events())));
        Ok((Self { session, header, record, began, delivered: delivered.map(drop).boxed().shared() }, dirs))
    }

    /// Emits the first event.
    pub(super) fn announce(&self, profile: String, nodes: Vec<String>) {
        let RunHeader { run, scenario, k3s, .. } = self.header.clone();
        let run_dir = self.record.path().to_string();
        self.session.sink.emit(EventKind::RunStarted { run, scenario, profile, k3s, nodes, run_dir });
    }

    pub(super) fn elapsed_ms(&self) -> u64 {
        millis(self.began.elapsed())
    }

    /// Writes the verdict, adds the run to the history, calls `concluded`, and emits the last event. Also returns the
    /// error if the verdict could not be written.
    pub(super) async fn finish(&self, report: RunReport, concluded: impl FnOnce()) -> (RunReport, Option<String>) {
        let (record, sink, written) = (&self.record, &self.session.sink, report.clone());
        let (records_lost, save_error) = match record
            .write_verdict(false, move |records_lost| RunReport { records_lost, ..written })
            .await
        {
            Ok(lost) => (lost, None),
            Err(error) => (record.lost(), Some(format!("failed to save the verdict: {}", chain_of(&error).join(": ")))),
        };
        let report = RunReport { records_lost, ..report };
        let history_warning = if save_error.is_none() { add_to_history(record.path()).await } else { None };
        for warning in save_error.iter().chain(&history_warning) {
            sink.warn(warning.clone());
        }
        concluded();
        sink.emit(report.finished());
        let _ = tokio::time::timeout(SHOW_MAX, self.delivered.clone()).await;
        // Wait for the last event to be written, unless the disk is known to be unresponsive.
        if save_error.is_none() && record.flush().await.is_err() {
            // The reporter has exited, so it cannot show the run folder's own warning.
            tracing::warn!("waiting for the last events to be written to {}", record.path());
            let _ = record.drain().await;
        }
        (report, save_error)
    }
}

/// Returns a warning on failure; the run's result is not affected.
async fn add_to_history(run_dir: &Utf8Path) -> Option<String> {
    let folder = run_dir.to_owned();
    let written = blocking(move || {
        let state = folder.parent().and_then(Utf8Path::parent).unwrap_or(&folder).to_owned();
        let run = history::read_run(&folder)?;
        history::Store::with(&state, |store| store.record(&run))
    });
    let why = match tokio::time::timeout(HISTORY_MAX, written).await {
        Ok(Ok(((), note))) => return note,
        Ok(Err(error)) => chain_of(&error).join(": "),
        Err(_) => format!("timed out after {} s", HISTORY_MAX.as_secs()),
    };
    Some(format!("failed to add this run to the history (the next query will add it): {why}"))
}
