//! The bounded queue of records to be written to the run folder, and the count of lost records.
//!
//! Nothing that holds the lock touches a disk, so that adding a record never waits for one.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedMutexGuard, oneshot};

use super::{LogFile, RecordError};

/// Queue limit in bytes for evidence. A busy journal (1 MB/s under emulation) writes this much while a disk stalls for
/// a few seconds.
const EVIDENCE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Queue limit in bytes for events. It is higher, so that events still fit when evidence has reached its limit.
const EVENT_BYTES_MAX: usize = EVIDENCE_BYTES_MAX + 1024 * 1024;
/// Queue limit in bytes for documents. It leaves space for two plans and two verdicts of a few 100 KiB each, and the
/// clock files.
const DOCUMENT_BYTES_MAX: usize = EVENT_BYTES_MAX + 3 * 1024 * 1024;
/// Queue limits in records, for the same three kinds. The byte limits are usually reached first, because each record
/// also counts as [`ITEM_BYTES`].
const EVIDENCE_ITEMS_MAX: usize = 48 * 1024;
const EVENT_ITEMS_MAX: usize = EVIDENCE_ITEMS_MAX + 4 * 1024;
const DOCUMENT_ITEMS_MAX: usize = EVENT_ITEMS_MAX + 1024;
/// Memory overhead of a record in addition to its text, in bytes.
const ITEM_BYTES: usize = 160;
/// Assumed size of a document that is generated only when it is written.
const LATE_BYTES: usize = 512 * 1024;
/// Maximum bytes of lines written to a file at once.
const BATCH_BYTES: usize = 64 * 1024;
/// Maximum number of files whose losses are counted separately. A run has about twenty per node.
const FILES_MAX: usize = 256;
/// Where the losses of all other files are counted.
const OTHER_FILES: &str = "other files";
/// Why lines are lost that do not fit into their file.
pub(super) const FILE_IS_FULL: &str = "the file reached its size limit";
/// A write that takes this long causes a warning, and another one when it ends.
const STALL_WARNING_AFTER: Duration = Duration::from_secs(2);

/// The records of a run that could not be stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RecordsLost {
    /// The losses per file, keyed by its name in the run folder.
    pub files: BTreeMap<String, FileLost>,
    /// The longest time one write took; milliseconds.
    pub stalled_ms: u64,
}

/// The records of one file that could not be stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FileLost {
    /// Lines, or whole documents.
    pub records: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl RecordsLost {
    /// Summarizes the losses in one line.
    #[must_use]
    pub fn line(&self) -> String {
        let (records, bytes) =
            self.files.values().fold((0, 0), |(records, bytes), lost| (records + lost.records, bytes + lost.bytes));
        let mut worst: Vec<_> = self.files.iter().collect();
        worst.sort_by_key(|(_, lost)| std::cmp::Reverse(lost.records));
        let mut line = format!("{records} records ({} KiB) of ", bytes.div_ceil(1024));
        for (n, (file, lost)) in worst.iter().take(3).enumerate() {
            let _ = write!(line, "{}{file} ({})", if n == 0 { "" } else { ", " }, lost.records);
        }
        if worst.len() > 3 {
            let _ = write!(line, " and {} more files", worst.len() - 3);
        }
        if self.stalled_ms >= 1000 {
            let _ = write!(line, "; the longest write took {}", support::text::human_ms(self.stalled_ms));
        }
        line
    }
}

/// The channel for the answer to a job.
pub(super) type Answer<T> = oneshot::Sender<Result<T, RecordError>>;

/// Generates a document right before it is written, from the losses so far.
pub(super) type Late = Box<dyn FnOnce(Option<RecordsLost>) -> String + Send>;

/// Something for the writer to do.
pub(super) enum Job {
    /// Create the run folder, which must not exist yet.
    Begin {
        answer: Answer<()>,
    },
    Folder {
        name: String,
        answer: Answer<()>,
    },
    /// Add a line to a file.
    Line {
        file: Arc<LogFile>,
        text: String,
    },
    /// Write a document, replacing any existing one.
    Document {
        name: String,
        text: String,
        json: bool,
        answer: Option<Answer<()>>,
    },
    /// Like `Document`, but generated right before it is written. With `once`, an existing document is not replaced.
    Late {
        name: String,
        make: Late,
        once: bool,
        answer: Answer<Option<RecordsLost>>,
    },
    /// Like `Document`, for a text of many MiB. The next one is not queued until `turn` is dropped.
    Large {
        name: String,
        text: String,
        turn: OwnedMutexGuard<()>,
        answer: Answer<()>,
    },
    /// Answer when everything before this is done.
    Barrier {
        answer: Answer<()>,
    },
}

impl Job {
    /// The target file and the size of the text in bytes.
    fn record(&self) -> Option<(&str, usize)> {
        match self {
            Self::Line { file, text } => Some((&file.name, text.len() + 1)),
            Self::Document { name, text, .. } | Self::Large { name, text, .. } => Some((name, text.len())),
            Self::Late { name, .. } => Some((name, LATE_BYTES)),
            Self::Begin { .. } | Self::Folder { .. } | Self::Barrier { .. } => None,
        }
    }

    fn cost(&self) -> usize {
        let text_bytes = match self {
            // A large text does not count against the capacity for other records.
            Self::Large { .. } => 0,
            _ => self.record().map_or(0, |(_, bytes)| bytes),
        };
        ITEM_BYTES + text_bytes
    }

    /// The queue limits, in items and bytes, that apply when this job is added.
    fn bounds(&self) -> (usize, usize) {
        match self {
            Self::Line { file, .. } if file.is_events => (EVENT_ITEMS_MAX, EVENT_BYTES_MAX),
            Self::Line { .. } => (EVIDENCE_ITEMS_MAX, EVIDENCE_BYTES_MAX),
            _ => (DOCUMENT_ITEMS_MAX, DOCUMENT_BYTES_MAX),
        }
    }
}

/// Records of one file that were lost, and why.
pub(super) struct Loss {
    pub(super) file: String,
    pub(super) lost: FileLost,
    pub(super) why: String,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Job>,
    /// Bytes of the jobs that are queued or being written.
    bytes: usize,
    /// When the writer started its current batch; `None` while it is idle.
    busy_since: Option<Instant>,
    /// Whether a warning about the current slow write has been emitted.
    stall_reported: bool,
    /// How many batches are done, so that callers who wait can see progress.
    done: u64,
    closed: bool,
    lost: RecordsLost,
    longest: Duration,
}

/// The queue shared by the producers and the writer.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    job_ready: Condvar,
}

impl Queue {
    fn state(&self) -> MutexGuard<'_, State> {
        // A panic while the lock is held leaves the queue in a valid state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a job, or counts it as lost. Returns a warning to be shown, if there is one.
    pub(super) fn put(&self, job: Job) -> Option<String> {
        let mut state = self.state();
        let (items_max, bytes_max) = job.bounds();
        let cost = job.cost();
        let is_full = matches!(&job, Job::Line { file, .. } if file.is_full.load(Ordering::Relaxed));
        if !is_full && state.waiting.len() < items_max && state.bytes + cost <= bytes_max {
            state.bytes += cost;
            state.waiting.push_back(job);
            self.job_ready.notify_one();
            return state.stall_warning();
        }
        let (file, bytes) = job.record()?;
        let lost = FileLost { records: 1, bytes: bytes as u64 };
        let why = if is_full { FILE_IS_FULL } else { "the disk cannot keep up" }.to_owned();
        state.record_loss(Loss { file: file.to_owned(), lost, why })
    }

    /// Waits for the next job. If it is a line, the lines after it for the same file come with it. Returns `None` when
    /// the queue is closed and empty.
    pub(super) fn next(&self) -> Option<Vec<Job>> {
        let mut state = self.state();
        let first = loop {
            if let Some(job) = state.waiting.pop_front() {
                break job;
            }
            if state.closed {
                return None;
            }
            state = self.job_ready.wait(state).unwrap_or_else(PoisonError::into_inner);
        };
        let mut batch = vec![first];
        let mut bytes = 0;
        while let (Some(Job::Line { file, .. }), Some(Job::Line { file: next, text })) =
            (batch.first(), state.waiting.front())
            && Arc::ptr_eq(file, next)
            && bytes + text.len() <= BATCH_BYTES
        {
            bytes += text.len();
            batch.extend(state.waiting.pop_front());
        }
        state.busy_since = Some(Instant::now());
        Some(batch)
    }

    /// Bytes of queue capacity that a batch uses until [`Queue::done`] releases them.
    pub(super) fn cost(batch: &[Job]) -> usize {
        batch.iter().map(Job::cost).sum()
    }

    /// Marks a batch as done and counts its losses. Returns the warnings to be shown.
    pub(super) fn done(&self, cost: usize, losses: Vec<Loss>) -> Vec<String> {
        let mut state = self.state();
        state.bytes -= cost;
        state.done += 1;
        let took = state.busy_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        state.longest = state.longest.max(took);
        let mut warnings: Vec<String> = losses.into_iter().filter_map(|loss| state.record_loss(loss)).collect();
        if std::mem::take(&mut state.stall_reported) {
            warnings.push(format!("the run folder's disk is responding again after {:.1} s", took.as_secs_f64()));
        }
        warnings
    }

    /// How many batches are done.
    pub(super) fn progress(&self) -> u64 {
        self.state().done
    }

    /// The records lost so far; `None` if there are none.
    pub(super) fn lost(&self) -> Option<RecordsLost> {
        let state = self.state();
        let longest = state.longest.max(state.busy_since.map_or(Duration::ZERO, |since| since.elapsed()));
        let stalled_ms = support::text::millis(longest);
        (!state.lost.files.is_empty()).then(|| RecordsLost { stalled_ms, ..state.lost.clone() })
    }

    /// Records that wait to be written, or are being written.
    pub(super) fn waiting(&self) -> usize {
        let state = self.state();
        state.waiting.iter().filter(|job| job.record().is_some()).count() + usize::from(state.busy_since.is_some())
    }

    /// Makes the writer exit once the queue is drained.
    pub(super) fn close(&self) {
        self.state().closed = true;
        self.job_ready.notify_one();
    }

    #[cfg(test)]
    pub(super) fn is_busy(&self) -> bool {
        self.state().busy_since.is_some()
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.state().bytes
    }
}

impl State {
    /// Counts a loss. Returns a warning for the first loss of a file.
    fn record_loss(&mut self, loss: Loss) -> Option<String> {
        let Loss { file, lost, why } = loss;
        let is_listed = self.lost.files.contains_key(&file);
        let file = if is_listed || self.lost.files.len() < FILES_MAX { file } else { OTHER_FILES.to_owned() };
        let warning = (!self.lost.files.contains_key(&file)).then(|| format!("{file} is incomplete: {why}"));
        let sum = self.lost.files.entry(file).or_default();
        sum.records += lost.records;
        sum.bytes += lost.bytes;
        warning
    }

    /// Returns a warning if the current write is slow, at most once per write.
    fn stall_warning(&mut self) -> Option<String> {
        let took = self.busy_since?.elapsed();
        if took < STALL_WARNING_AFTER || std::mem::replace(&mut self.stall_reported, true) {
            return None;
        }
        Some(format!(
            "the run folder's disk has not responded for {:.1} s; the run continues and buffers its records in memory \
             (up to {} MiB, plus one step artifact)",
            took.as_secs_f64(),
            DOCUMENT_BYTES_MAX / (1024 * 1024)
        ))
    }
}
