//! The one thread that writes into the run folder.
//!
//! All text is redacted and made printable here, so no record can bypass that. A write that hangs blocks only this
//! thread.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use camino::{Utf8Path, Utf8PathBuf};
use support::text::printable::{printable, printable_json};
use support::text::redact::Redactor;

use super::queue::{FILE_IS_FULL, FileLost, Job, Late, Loss, Queue, RecordsLost};
use super::{LogFile, RecordError};
use crate::event::EventSink;
use crate::folders::make_private_dir;

/// Maximum number of open files. A run has five or six growing files per node.
const OPEN_MAX: usize = 128;

/// Starts the writer thread. It exits when the queue is closed and empty.
pub(super) fn start(root: Utf8PathBuf, queue: Arc<Queue>, redactor: Redactor, sink: EventSink) -> io::Result<()> {
    let mut files = Files { root, redactor, open: BTreeMap::new() };
    std::thread::Builder::new().name("records".to_owned()).spawn(move || {
        // Leave signals to the runtime's threads: a signal delivered here could cut a write short.
        let _ = nix::sys::signal::SigSet::all().thread_block();
        while let Some(batch) = queue.next() {
            let cost = Queue::cost(&batch);
            let mut losses = Vec::new();
            let answer = files.run_batch(batch, &queue, &mut losses);
            for warning in queue.done(cost, losses) {
                sink.warn(warning);
            }
            // The answer comes after the losses are counted, as the caller may ask for them.
            answer();
        }
    })?;
    Ok(())
}

/// Answers the caller that waits for a job, if there is one.
type Reply = Box<dyn FnOnce()>;

struct Files {
    root: Utf8PathBuf,
    redactor: Redactor,
    open: BTreeMap<String, OpenLog>,
}

/// An open log file. It only ever holds complete lines.
struct OpenLog {
    file: File,
    content: FileLost,
    /// Whether the file may end in a partial line.
    torn: bool,
}

impl Files {
    fn run_batch(&mut self, batch: Vec<Job>, queue: &Queue, losses: &mut Vec<Loss>) -> Reply {
        let mut lines = Vec::new();
        let mut log = None;
        for job in batch {
            match job {
                Job::Line { file, text } => {
                    lines.push(text);
                    log = Some(file);
                }
                Job::Begin { answer } => {
                    let result = self.create_root();
                    return Box::new(move || drop(answer.send(result)));
                }
                Job::Folder { name, answer } => {
                    let result = make_private_dir(&self.root.join(name));
                    return Box::new(move || drop(answer.send(result)));
                }
                Job::Barrier { answer } => return Box::new(move || drop(answer.send(Ok(())))),
                Job::Document { name, text, json, answer } => {
                    let written = self.write_document(&name, &text, json, losses);
                    return Box::new(move || drop(answer.map(|answer| answer.send(written))));
                }
                Job::Large { name, text, turn, answer } => {
                    let written = self.write_document(&name, &text, false, losses);
                    return Box::new(move || {
                        drop(turn);
                        drop(answer.send(written));
                    });
                }
                Job::Late { name, make, once, answer } => {
                    let written = self.write_late_document(&name, make, once, queue.lost(), losses);
                    return Box::new(move || drop(answer.send(written)));
                }
            }
        }
        if let Some(log) = log {
            self.append(&log, &lines, losses);
        }
        Box::new(|| ())
    }

    fn create_root(&self) -> Result<(), RecordError> {
        if let Some(runs) = self.root.parent() {
            make_private_dir(runs)?;
        }
        fs::DirBuilder::new().mode(0o700).create(&self.root).map_err(|source| RecordError::Io {
            action: "create the run folder",
            path: self.root.clone(),
            source,
        })
    }

    fn write_late_document(
        &self,
        name: &str,
        make: Late,
        once: bool,
        lost: Option<RecordsLost>,
        losses: &mut Vec<Loss>,
    ) -> Result<Option<RecordsLost>, RecordError> {
        if !once || !self.root.join(name).exists() {
            self.write_document(name, &make(lost.clone()), true, losses)?;
        }
        Ok(lost)
    }

    fn write_document(&self, name: &str, text: &str, json: bool, losses: &mut Vec<Loss>) -> Result<(), RecordError> {
        let path = self.root.join(name);
        let staged = self.root.join(format!(".{}.part", name.replace('/', "_")));
        let cleaned = self.clean_line(text, json);
        let written = with_folder(&path, || {
            let mut file = fs::OpenOptions::new();
            use std::os::unix::fs::OpenOptionsExt as _;
            file.create(true).truncate(true).write(true).mode(0o600).open(&staged)?.write_all(cleaned.as_bytes())?;
            fs::rename(&staged, &path)
        });
        written.map_err(|source| {
            let _ = fs::remove_file(&staged);
            if name == "run.json" {
                // Without `run.json` this is not a run folder. It is only removed if it is empty.
                let _ = fs::remove_dir(&self.root);
            }
            let lost = FileLost { records: 1, bytes: cleaned.len() as u64 };
            losses.push(Loss { file: name.to_owned(), lost, why: source.to_string() });
            RecordError::Io { action: "write", path, source }
        })
    }

    fn clean_line(&self, text: &str, json: bool) -> String {
        let clean = self.redactor.clean(text);
        if json { printable_json(&clean).into_owned() } else { printable(&clean).into_owned() }
    }

    /// Appends lines to a file in one write. If that fails, retries line by line, since a full disk may have space for
    /// some.
    fn append(&mut self, log: &LogFile, lines: &[String], losses: &mut Vec<Loss>) {
        let cleaned: Vec<String> = lines.iter().map(|line| format!("{}\n", self.clean_line(line, log.json))).collect();
        let mut lose = |records: u64, bytes: u64, why: &str| {
            losses.push(Loss { file: log.name.clone(), lost: FileLost { records, bytes }, why: why.to_owned() });
        };
        if let Some(gone) = self.close_if_deleted(&log.name) {
            lose(gone.records, gone.bytes, "the file was deleted");
        }
        let total_bytes: usize = cleaned.iter().map(String::len).sum();
        let fits = self.open.get(&log.name).map_or(0, |open| open.content.bytes) + total_bytes as u64 <= log.max_bytes;
        if fits
            && !log.is_full.load(Ordering::Relaxed)
            && self.write(log, &cleaned.concat(), cleaned.len() as u64).is_ok()
        {
            return;
        }
        for line in &cleaned {
            let size = self.open.get(&log.name).map_or(0, |open| open.content.bytes);
            if log.is_full.load(Ordering::Relaxed) || size + line.len() as u64 > log.max_bytes {
                log.is_full.store(true, Ordering::Relaxed);
                lose(1, line.len() as u64, FILE_IS_FULL);
            } else if let Err(error) = self.write(log, line, 1) {
                lose(1, line.len() as u64, &error.to_string());
            }
        }
    }

    /// Writes all of `text`, or rolls back the partial write.
    fn write(&mut self, log: &LogFile, text: &str, records: u64) -> io::Result<()> {
        if !self.open.contains_key(&log.name) {
            if self.open.len() >= OPEN_MAX {
                self.open.clear();
            }
            let path = self.root.join(&log.name);
            let file = with_folder(&path, || {
                use std::os::unix::fs::OpenOptionsExt as _;
                fs::OpenOptions::new().create(true).append(true).mode(0o600).open(&path)
            })?;
            let bytes = file.metadata()?.len();
            self.open.insert(log.name.clone(), OpenLog { file, content: FileLost { records: 0, bytes }, torn: false });
        }
        let Some(open) = self.open.get_mut(&log.name) else { return Err(io::ErrorKind::NotFound.into()) };
        let written = if open.torn { open.file.write_all(b"\n") } else { Ok(()) };
        match written.and_then(|()| open.file.write_all(text.as_bytes())) {
            Ok(()) => {
                open.content.records += records;
                open.content.bytes += text.len() as u64 + u64::from(open.torn);
                open.torn = false;
                Ok(())
            }
            Err(error) => {
                // Half a line would make the next one unreadable, too.
                open.torn = open.file.set_len(open.content.bytes).is_err();
                Err(error)
            }
        }
    }

    /// Closes an open file if it has been deleted, so that it is recreated. Returns the amount of content lost.
    fn close_if_deleted(&mut self, name: &str) -> Option<FileLost> {
        let gone = self.open.get(name)?.file.metadata().is_ok_and(|meta| meta.nlink() == 0);
        if gone { self.open.remove(name).map(|open| open.content) } else { None }
    }
}

/// Runs `work`. If the file's folder is missing, creates it and runs `work` again.
fn with_folder<T>(path: &Utf8Path, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match work() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let folder = path.parent().unwrap_or(path);
            fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            work()
        }
        done => done,
    }
}
