//! The run folder: `$XDG_STATE_HOME/harness/runs/ID`, mode 0700.
//!
//! `run.json` is written before anything is started. Later failures to write records cause warnings and are counted,
//! but never change a verdict.

mod queue;
mod writer;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use support::text::redact::Redactor;
use thiserror::Error;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::Instant;

use crate::event::EventSink;
use crate::origin::{Attempt, Origin, Tested};
pub use queue::{FileLost, RecordsLost};
use queue::{Job, Queue};

/// How long a brief wait lasts if the disk makes no progress at all.
const STALL_MAX: Duration = Duration::from_secs(3);
/// How long a brief wait lasts if the disk is slow but makes progress.
const FLUSH_MAX: Duration = Duration::from_secs(30);
/// How much longer a run waits for what it must not lose. Under heavy writes, a healthy disk can block for minutes.
const SLOW_DISK_MAX: Duration = Duration::from_secs(180);
/// Largest `events.ndjson`: a hundred times what a run of many nodes emits.
const EVENTS_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// Why the records of a run could not be stored.
#[derive(Debug, Error)]
pub enum RecordError {
    /// A folder or file could not be created or written.
    #[error("failed to {action} {path}")]
    Io {
        /// A verb phrase, such as "create the folder".
        action: &'static str,
        path: Utf8PathBuf,
        source: io::Error,
    },
    /// The disk has stopped responding.
    #[error("the disk holding {path} is not responding: timed out after {:.1} s with {waiting} records unwritten", after.as_secs_f64())]
    Stalled {
        /// The run folder.
        path: Utf8PathBuf,
        /// How many records are still queued.
        waiting: usize,
        /// How long the caller has waited.
        after: Duration,
    },
    /// No setting specifies the folder.
    #[error("cannot determine the folder for {what}: set {flag}, {variable} or HOME")]
    NoHome {
        /// What the folder is for.
        what: &'static str,
        /// The flag that sets it.
        flag: &'static str,
        /// The environment variable that sets it.
        variable: &'static str,
    },
}

/// `run.json`: what a run was asked to do, known before it does anything.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunHeader {
    pub schema_version: u32,
    pub run: String,
    /// The lab's id: prefix of every name the run gives to a process, socket or file.
    pub lab: String,
    pub scenario: String,
    /// A description of the k3s under test.
    pub k3s: String,
    /// When the run began.
    pub started: Timestamp,
    pub command: Vec<String>,
    /// The options that select what is tested and how, as `--name=value`, including those from environment variables
    /// and `harness.yaml`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    pub harness_version: String,
    pub pid: u32,
    /// What was tested.
    #[serde(default)]
    pub tested: Tested,
    /// The sources, the CI job and the machine it was started from.
    #[serde(default)]
    pub origin: Origin,
    /// Which attempt it is; `None` for a run that was given neither an attempt nor a seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Attempt>,
}

/// A line-based log file in the run folder.
#[derive(Debug)]
struct LogFile {
    name: String,
    max_bytes: u64,
    json: bool,
    /// Whether it is the file of the run's events.
    is_events: bool,
    /// Set once a line has not fitted. All later lines are lost, and cost no time for their redaction.
    is_full: AtomicBool,
}

impl LogFile {
    fn new(name: &str, max_bytes: u64) -> Self {
        Self { name: name.to_owned(), max_bytes, json: false, is_events: false, is_full: AtomicBool::new(false) }
    }
}

/// Closes the queue when its last user is dropped, so that the writer exits.
struct Producer(Arc<Queue>);

impl Drop for Producer {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Ends a run's long waits for a slow disk, now and in future. Clones refer to the same run.
#[derive(Debug, Clone, Default)]
pub struct Haste(watch::Sender<bool>);

impl Haste {
    /// From now on, the run waits only seconds for its disk.
    pub fn request(&self) {
        self.0.send_replace(true);
    }
}

/// How long a caller waits for the writer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// [`STALL_MAX`], or [`FLUSH_MAX`] while the writer makes progress.
    Brief,
    /// The same, followed by [`RunDir::wait_for_slow_disk`].
    Long,
}

/// The folder of one run, and the only way to write into it.
///
/// A single thread writes from a bounded queue, so recording never waits for the disk. Records that do not fit into the
/// queue are counted ([`RecordsLost`]). Clones refer to the same folder.
#[derive(Clone)]
pub struct RunDir {
    path: Utf8PathBuf,
    producer: Arc<Producer>,
    /// Held while a large text is queued or being written.
    large: Arc<Mutex<()>>,
    haste: Haste,
    sink: EventSink,
    redactor: Redactor,
}

/// An append-only log file in the run folder. Clones refer to the same file.
#[derive(Clone)]
pub struct RecordLog {
    file: Arc<LogFile>,
    producer: Arc<Producer>,
    sink: EventSink,
}

impl std::fmt::Debug for RunDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunDir").field("path", &self.path).finish_non_exhaustive()
    }
}

impl RecordLog {
    /// Appends a line without waiting. If it cannot be stored, [`RunDir::lost`] reports it.
    pub fn line(&self, text: impl Into<String>) {
        let warning = self.producer.0.put(Job::Line { file: Arc::clone(&self.file), text: text.into() });
        if let Some(warning) = warning {
            self.sink.warn(warning);
        }
    }
}

impl RunDir {
    /// Creates the folder and writes `run.json` into it. `redactor` removes known secrets from everything that is
    /// written. Records that are lost later are reported to `sink`.
    ///
    /// # Errors
    /// [`RecordError`] if the state folder cannot be written or does not respond.
    pub async fn create(
        state: &Utf8Path,
        header: &RunHeader,
        redactor: &Redactor,
        sink: &EventSink,
    ) -> Result<Self, RecordError> {
        let path = state.join("runs").join(&header.run);
        let queue = Arc::new(Queue::default());
        let producer = Arc::new(Producer(Arc::clone(&queue)));
        writer::start(path.clone(), queue, redactor.clone(), sink.clone()).map_err(|source| RecordError::Io {
            action: "start a writer thread for",
            path: path.clone(),
            source,
        })?;
        let (large, haste) = (Arc::default(), Haste::default());
        let run = Self { path, producer, large, haste, sink: sink.clone(), redactor: redactor.clone() };
        run.request(Wait::Long, |answer| Job::Begin { answer }).await?;
        run.write_json("run.json", header).await?;
        Ok(run)
    }

    /// The folder's path, for display and reading.
    #[must_use]
    pub fn path(&self) -> &Utf8Path {
        &self.path
    }

    /// The run's name, which is the folder's.
    #[must_use]
    pub fn name(&self) -> &str {
        self.path().file_name().unwrap_or_default()
    }

    /// The redactor that removes secrets from everything written here. Secrets that appear during the run must be
    /// registered with it.
    #[must_use]
    pub fn redactor(&self) -> &Redactor {
        &self.redactor
    }

    /// Creates the folder for one node's records.
    pub async fn make_node(&self, node: &str) -> Result<(), RecordError> {
        let name = format!("nodes/{node}");
        self.request(Wait::Long, |answer| Job::Folder { name, answer }).await
    }

    /// Returns a text log, limited to `max_bytes`.
    #[must_use]
    pub fn log(&self, name: &str, max_bytes: u64) -> RecordLog {
        self.lines(LogFile::new(name, max_bytes))
    }

    /// Returns a log with one JSON document per line, limited to `max_bytes`.
    #[must_use]
    pub fn json_log(&self, name: &str, max_bytes: u64) -> RecordLog {
        self.lines(LogFile { json: true, ..LogFile::new(name, max_bytes) })
    }

    #[must_use]
    pub fn events(&self) -> RecordLog {
        let name = "events.ndjson".to_owned();
        self.lines(LogFile { json: true, is_events: true, ..LogFile::new(&name, EVENTS_MAX_BYTES) })
    }

    fn lines(&self, file: LogFile) -> RecordLog {
        RecordLog { file: Arc::new(file), producer: Arc::clone(&self.producer), sink: self.sink.clone() }
    }

    /// Writes a text under this name, without waiting. An existing file is replaced atomically: a reader sees the old
    /// one, the new one or none.
    pub fn write_detached(&self, name: &str, text: impl Into<String>) {
        self.put(Job::Document { name: name.to_owned(), text: text.into(), json: false, answer: None });
    }

    /// Like [`RunDir::write_detached`], for a text of many MiB, but waits until it is written. It uses none of the
    /// queue capacity of other records: only one such text is queued at a time, and the next waits for its turn without
    /// a timeout.
    ///
    /// # Errors
    /// [`RecordError`], including when the disk does not respond.
    pub async fn write_large(&self, name: &str, text: String) -> Result<(), RecordError> {
        let turn = Arc::clone(&self.large).lock_owned().await;
        let name = name.to_owned();
        self.request(Wait::Long, |answer| Job::Large { name, text, turn, answer }).await
    }

    /// As [`RunDir::write_detached`], for a JSON document.
    pub fn write_json_detached<T: Serialize>(&self, name: &str, value: &T) {
        match json_text(value) {
            Ok(text) => self.put(Job::Document { name: name.to_owned(), text, json: true, answer: None }),
            Err(error) => self.sink.warn(format!("failed to encode {name}: {error}")),
        }
    }

    /// As [`RunDir::write_json_detached`], but waits until the file is written.
    ///
    /// # Errors
    /// [`RecordError`], including when the disk does not respond.
    pub async fn write_json<T: Serialize>(&self, name: &str, value: &T) -> Result<(), RecordError> {
        let text = json_text(value).map_err(|error| RecordError::Io {
            action: "encode",
            path: self.path.join(name),
            source: io::Error::other(error),
        })?;
        let name = name.to_owned();
        self.request(Wait::Long, |answer| Job::Document { name, text, json: true, answer: Some(answer) }).await
    }

    /// Writes `verdict.json` after all earlier records. `make` builds the document from the losses so far, which are
    /// also returned. With `once`, an existing verdict is not replaced.
    ///
    /// # Errors
    /// [`RecordError`], including when the disk does not respond.
    pub async fn write_verdict<T: Serialize>(
        &self,
        once: bool,
        make: impl FnOnce(Option<RecordsLost>) -> T + Send + 'static,
    ) -> Result<Option<RecordsLost>, RecordError> {
        // Plain data can always be serialized; otherwise, the file would hold the error.
        let make = Box::new(move |lost| json_text(&make(lost)).unwrap_or_else(|error| error.to_string()));
        self.request(Wait::Long, |answer| Job::Late { name: "verdict.json".to_owned(), make, once, answer }).await
    }

    /// Waits until everything that was recorded before this is written, or lost. Gives up on a slow disk after seconds;
    /// the records stay queued.
    pub async fn flush(&self) -> Result<(), RecordError> {
        self.request(Wait::Brief, |answer| Job::Barrier { answer }).await
    }

    /// Like [`RunDir::flush`], but waits minutes for a slow disk.
    pub async fn drain(&self) -> Result<(), RecordError> {
        self.request(Wait::Long, |answer| Job::Barrier { answer }).await
    }

    /// The handle that ends this run's long waits for a slow disk.
    #[must_use]
    pub fn haste(&self) -> Haste {
        self.haste.clone()
    }

    /// Warns that the run waits for the disk of `folder`, and completes when it is time to give up: after minutes, or
    /// when [`Haste`] is requested. Callers race it against their work on that disk.
    pub async fn wait_for_slow_disk(&self, folder: &Utf8Path) {
        let mut haste = self.haste.0.subscribe();
        if *haste.borrow() {
            return;
        }
        let minutes = SLOW_DISK_MAX.as_secs() / 60;
        self.sink.warn(format!(
            "waiting up to {minutes} minutes for the disk holding {folder}; press Ctrl-C to stop waiting"
        ));
        let _ = tokio::time::timeout(SLOW_DISK_MAX, haste.wait_for(|requested| *requested)).await;
    }

    /// The records lost so far; `None` if there are none.
    #[must_use]
    pub fn lost(&self) -> Option<RecordsLost> {
        self.producer.0.lost()
    }

    /// How many records are still to be written.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.producer.0.waiting()
    }

    fn put(&self, job: Job) {
        if let Some(warning) = self.producer.0.put(job) {
            self.sink.warn(warning);
        }
    }

    /// Queues a job and waits for its answer.
    async fn request<T>(&self, wait: Wait, job: impl FnOnce(queue::Answer<T>) -> Job) -> Result<T, RecordError> {
        let (answer, reply) = oneshot::channel();
        self.put(job(answer));
        let began = Instant::now();
        let give_up = async {
            loop {
                let before = self.producer.0.progress();
                tokio::time::sleep(STALL_MAX).await;
                if self.producer.0.progress() == before || began.elapsed() >= FLUSH_MAX {
                    break;
                }
            }
            if wait == Wait::Long {
                self.wait_for_slow_disk(&self.path).await;
            }
        };
        let answer = tokio::select! {
            biased;
            // There is no answer if the job did not fit into the queue, after a long stall.
            answer = reply => answer.ok(),
            () = give_up => None,
        };
        answer.unwrap_or_else(|| {
            Err(RecordError::Stalled { path: self.path.clone(), waiting: self.waiting(), after: began.elapsed() })
        })
    }
}

fn json_text<T: Serialize>(value: &T) -> serde_json::Result<String> {
    serde_json::to_string_pretty(value).map(|text| text + "\n")
}

#[cfg(test)]
mod tests;
