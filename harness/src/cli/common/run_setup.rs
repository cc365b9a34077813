//! Creates what a run needs before it starts anything: its lab's folders and its records.

use std::time::{Duration, Instant};

use images::Store;
use kvm::Supervisor;
use lab::{LabDirs, dirs};
use record::blocking::blocking;
use record::error::{CommandError, chain_of};
use record::event::EventSink;
use record::exit::Blame;
use record::origin::{Attempt, Tested};
use record::{Folders, RunDir, RunHeader};

use crate::cli::common::signals::{Signals, hurry_on_signal};
use crate::cli::{base, redactor};
use runner::{formation, origin};

/// Timeout for preparing the state folder, including removing the leftovers of killed runs.
const SETUP_MAX: Duration = Duration::from_secs(60);

/// Timeout for the image store's disk. The preflight phase waits longer, and reports an unresponsive disk.
const STORE_MAX: Duration = Duration::from_secs(10);

/// What is run, as the records name it.
pub(in crate::cli) struct RunSubject {
    /// The scenario's name, or the command's.
    pub(in crate::cli) name: String,
    /// Label of the k3s under test.
    pub(in crate::cli) k3s: String,
    pub(in crate::cli) tested: Tested,
    /// The options that define what is tested and how, from any source. Reports use them to show how to repeat the run.
    pub(in crate::cli) options: Vec<String>,
    pub(in crate::cli) attempt: Option<Attempt>,
}

/// The folders and records of a run that has not started yet.
pub(in crate::cli) struct RunSetup {
    /// When the run began.
    pub(in crate::cli) began: Instant,
    pub(in crate::cli) lab: LabDirs,
    pub(in crate::cli) header: RunHeader,
    pub(in crate::cli) record: RunDir,
}

impl RunSetup {
    /// Claims a lab's folders and creates the records.
    async fn prepare(
        subject: RunSubject,
        supervisor: &Supervisor,
        folders: &Folders,
        sink: &EventSink,
    ) -> Result<Self, CommandError> {
        let environment = |context: &str, error: &(dyn std::error::Error + 'static)| {
            CommandError::new(Blame::Environment, context, error)
        };
        let began = Instant::now();
        // A partial image or frozen cluster may occupy disk space that the records need.
        let store = formation::image::store_folder(folders);
        let swept = tokio::time::timeout(STORE_MAX, blocking(move || Store::remove_leftovers(&store))).await;
        if let Ok(Err(error)) = swept {
            tracing::info!(error = chain_of(&error).join(": "), "what killed runs left in the image store stays");
        }
        let at = folders.clone();
        let lab = blocking(move || {
            for (id, removed) in dirs::reap(&at) {
                match removed {
                    Ok(()) => tracing::info!(lab = id, "removed what a killed run had left"),
                    Err(error) => {
                        tracing::warn!(lab = id, error = chain_of(&error).join(": "), "what a killed run left stays")
                    }
                }
            }
            LabDirs::claim(&at)
        });
        let folder = base();
        let (lab, origin) = tokio::join!(lab, origin::find(supervisor, &folder));
        let lab = lab.map_err(|error| environment("making the lab's folders", &error))?;
        let started = record::run_clock::now();
        let header = RunHeader {
            schema_version: 1,
            run: format!("{}-{}-{}", started.strftime("%Y%m%dT%H%M%SZ"), subject.name, lab.id()),
            lab: lab.id().to_owned(),
            scenario: subject.name,
            k3s: subject.k3s,
            started,
            command: std::env::args().collect(),
            options: subject.options,
            harness_version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            tested: subject.tested,
            origin,
            attempt: subject.attempt,
        };
        let signals = Signals::open()?;
        match RunDir::create(&folders.state, &header, redactor(), sink).await {
            Ok(record) => {
                hurry_on_signal(signals, record.haste());
                Ok(Self { began, lab, header, record })
            }
            Err(error) => {
                let _ = formation::remove(lab).await;
                Err(environment("making the run folder", &error))
            }
        }
    }

    /// Like [`RunSetup::prepare`], but aborts on a signal or if the state folder does not respond in time.
    pub(in crate::cli) async fn prepare_unless_stopped(
        subject: RunSubject,
        supervisor: &Supervisor,
        folders: &Folders,
        sink: &EventSink,
        signals: &mut Signals,
    ) -> Result<Self, CommandError> {
        let state = &folders.state;
        let aborted = |blame, why: String| {
            CommandError::plain(blame, format!("{why}, before anything was started")).hint(format!(
                "what was being made in {state} is removed by the next run; --state-dir names another folder"
            ))
        };
        tokio::select! {
            biased;
            prepared = Self::prepare(subject, supervisor, folders, sink) => prepared,
            signal = signals.next() => Err(aborted(Blame::Interrupted, format!("interrupted by {signal}"))),
            () = tokio::time::sleep(SETUP_MAX) => {
                let limit = SETUP_MAX.as_secs();
                Err(aborted(Blame::Environment, format!("the disk of {state} did not answer within {limit} s")))
            }
        }
    }
}
