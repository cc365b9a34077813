//! Reads a run folder, with size limits and without following symlinks.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};

use camino::{Utf8Path, Utf8PathBuf};
use jiff::Timestamp;
use record::stored_run::{DOCUMENT_BYTES_MAX, StoredFailure, read_file};
use serde_json::json;
use support::text::printable::printable;
use support::text::redact::Redactor;

use crate::documents::{Documents, sanitize_text};
use crate::run::{Log, ReportedRun};

/// Maximum bytes read from each of `events.ndjson` and `host.ndjson`, enough for hours of a run. The middle of a larger
/// file is skipped.
const LINES_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of logs read per run: five each for 60 nodes.
const LOGS_MAX: usize = 300;

/// Why a run folder could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("failed to read {path}")]
    Io { path: Utf8PathBuf, source: io::Error },
    #[error("{0} is not a run folder: run.json is missing")]
    NoRun(Utf8PathBuf),
    #[error("{name}: {why}")]
    Document { name: String, why: String },
}

/// Reads a run folder, with at most `logs_bytes_max` bytes of its logs.
///
/// # Errors
/// [`ReadError`] if it has no valid `run.json` or its verdict is damaged. Other unreadable files are listed in
/// [`ReportedRun::lacks`].
pub fn read(folder: &Utf8Path, logs_bytes_max: u64, redactor: &Redactor) -> Result<ReportedRun, ReadError> {
    let mut lacks = Vec::new();
    let header = read_document(&folder.join("run.json"))?.ok_or_else(|| ReadError::NoRun(folder.to_owned()))?;
    let verdict = read_document(&folder.join("verdict.json"))?;
    let plan = read_document(&folder.join("plan.json")).unwrap_or_else(|error| {
        lacks.push(format!("the plan: {error}"));
        None
    });
    let mut lines = |name: &str| {
        let text = open(&folder.join(name)).and_then(|file| {
            let Some(file) = file else { return Ok(String::new()) };
            let failed = |source| ReadError::Io { path: folder.join(name), source };
            let bytes = file.metadata().map_err(failed)?.len();
            let ends = read_ends(file, bytes, LINES_BYTES_MAX).map_err(failed)?;
            if ends.cut_bytes > 0 {
                lacks.push(format!("{} bytes in the middle of {name}", ends.cut_bytes));
            }
            Ok(ends.head + &ends.tail)
        });
        text.unwrap_or_else(|error| {
            lacks.push(format!("{name}: {error}"));
            String::new()
        })
    };
    let (events, host) = (lines("events.ndjson"), lines("host.ndjson"));
    let logs = logs(folder, logs_bytes_max, redactor, &mut lacks);
    if verdict.is_some() && plan.is_none() && events.is_empty() && lacks.is_empty() {
        lacks.push("the plan, events and logs: they were removed, and only the result remains".to_owned());
    }
    Documents { header, verdict, plan, events, host, logs, lacks }.run(redactor)
}

/// Represents a run folder that [`read`] rejected as a run without a verdict. In a report of several runs, it must
/// neither be missing nor appear to have passed.
///
/// # Errors
/// Returns `error` if the folder does not exist or has no name to report it by.
pub fn unreadable(folder: &Utf8Path, error: ReadError, redactor: &Redactor) -> Result<ReportedRun, ReadError> {
    if !folder.is_dir() {
        return Err(error);
    }
    let why = sanitize_text(&record::error::chain_of(&error).join(": "), redactor);
    let fallback_header = || {
        let changed = folder.metadata().and_then(|meta| meta.modified()).ok();
        let started = changed.and_then(|changed| Timestamp::try_from(changed).ok()).unwrap_or(Timestamp::UNIX_EPOCH);
        let name = folder.file_name();
        json!({ "run": name, "scenario": name, "started": started }).to_string().into_bytes()
    };
    // `run.json` may be fine, and another document unreadable.
    let header = read_document(&folder.join("run.json")).ok().flatten();
    let run = header
        .into_iter()
        .chain(std::iter::once_with(fallback_header))
        .find_map(|header| Documents { header, lacks: vec![why.clone()], ..Documents::default() }.run(redactor).ok());
    let mut run = run.ok_or(error)?;
    let chain = vec!["failed to read the run folder".to_owned(), why];
    run.verdict.failure = Some(StoredFailure { chain, ..StoredFailure::default() });
    Ok(run)
}

fn open(path: &Utf8Path) -> Result<Option<File>, ReadError> {
    record::stored_run::open(path).map_err(|source| ReadError::Io { path: path.to_owned(), source })
}

fn read_document(path: &Utf8Path) -> Result<Option<Vec<u8>>, ReadError> {
    read_file(path, DOCUMENT_BYTES_MAX).map_err(|source| ReadError::Io { path: path.to_owned(), source })
}

/// Reads the logs of a run's nodes, and a command's `output.log`. The budget that small logs leave unused goes to
/// larger ones.
fn logs(folder: &Utf8Path, bytes_max: u64, redactor: &Redactor, lacks: &mut Vec<String>) -> Vec<Log> {
    let mut opened: Vec<(Option<String>, String, File, u64)> = Vec::new();
    for (node, path) in log_files(folder) {
        let name = path.file_name().unwrap_or_default().to_owned();
        match open(&path).map(|file| file.and_then(|file| Some((file.metadata().ok()?.len(), file)))) {
            Ok(Some((0, _)) | None) => {}
            Ok(Some((bytes, file))) => opened.push((node, name, file, bytes)),
            Err(error) => lacks.push(format!("{name}: {error}")),
        }
    }
    if bytes_max == 0 {
        if !opened.is_empty() {
            lacks.push(format!("{} (see the run folder)", support::text::count_of(opened.len(), "log")));
        }
        return Vec::new();
    }
    // Smallest first, each limited to an equal share of the remaining budget.
    opened.sort_by_key(|(.., bytes)| *bytes);
    let (mut left, mut count) = (bytes_max, opened.len() as u64);
    let mut logs = Vec::new();
    for (node, name, file, bytes) in opened {
        let share = left / count;
        count -= 1;
        match read_ends(file, bytes, share) {
            Ok(Ends { head, tail, cut_bytes }) => {
                left -= (bytes - cut_bytes).min(left);
                let text = match cut_bytes {
                    0 => head,
                    _ => format!("{head}[… {cut_bytes} bytes omitted; see the run folder for the full log …]\n{tail}"),
                };
                let clean = redactor.clean(&text);
                logs.push(Log { node, name, text: printable(&clean).into_owned(), cut_bytes });
            }
            Err(error) => lacks.push(format!("{name}: {error}")),
        }
    }
    logs.sort_by(|a, b| (&a.node, &a.name).cmp(&(&b.node, &b.name)));
    logs
}

/// Every `*.log` of the folder and of its nodes' folders, with the node.
fn log_files(folder: &Utf8Path) -> Vec<(Option<String>, Utf8PathBuf)> {
    let entries = |folder: &Utf8Path| {
        let mut entries: Vec<_> = folder
            .read_dir_utf8()
            .into_iter()
            .flatten()
            .flatten()
            .take(LOGS_MAX)
            .map(|entry| entry.into_path())
            .collect();
        entries.sort();
        entries
    };
    let is_log = |path: &Utf8PathBuf| path.extension() == Some("log");
    let mut files: Vec<_> = entries(folder).into_iter().filter(is_log).map(|path| (None, path)).collect();
    // Links are not followed: they could lead anywhere.
    let is_folder = |path: &Utf8Path| path.symlink_metadata().is_ok_and(|meta| meta.is_dir());
    let nodes = folder.join("nodes");
    for node in if is_folder(&nodes) { entries(&nodes) } else { Vec::new() } {
        if is_folder(&node) {
            let name = node.file_name().map(|name| printable(name).into_owned());
            files.extend(entries(&node).into_iter().filter(is_log).map(|path| (name.clone(), path)));
        }
    }
    files.truncate(LOGS_MAX);
    files
}

/// The head and tail of a file, in complete lines. A small file is all head.
struct Ends {
    head: String,
    tail: String,
    /// The number of bytes omitted between them.
    cut_bytes: u64,
}

/// Reads at most `bytes_max` bytes from the head and tail of a file of size `bytes`.
fn read_ends(mut file: File, bytes: u64, bytes_max: u64) -> io::Result<Ends> {
    let mut read = |from: u64, count: u64| -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        file.seek(SeekFrom::Start(from))?;
        (&mut file).take(count).read_to_end(&mut part)?;
        Ok(part)
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if bytes <= bytes_max {
        return Ok(Ends { head: text(&read(0, bytes)?), tail: String::new(), cut_bytes: 0 });
    }
    // The tail gets most of the budget, because the reason for a failure is usually near the end.
    let head_max = bytes_max / 4;
    let tail_max = bytes_max - head_max;
    let (mut head, tail) = (read(0, head_max)?, read(bytes - tail_max, tail_max)?);
    head.truncate(head.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1));
    let tail = tail.iter().position(|byte| *byte == b'\n').map_or(&[][..], |at| &tail[at + 1..]);
    let cut_bytes = bytes - head.len() as u64 - tail.len() as u64;
    Ok(Ends { head: text(&head), tail: text(tail), cut_bytes })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::testing::Record;

    fn folder() -> (tempfile::TempDir, Utf8PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8PathBuf::from_path_buf(dir.path().to_owned()).unwrap();
        let record = Record::passed(1);
        fs::write(path.join("run.json"), record.header.to_string()).unwrap();
        fs::write(path.join("verdict.json"), record.verdict.unwrap().to_string()).unwrap();
        fs::create_dir_all(path.join("nodes/server-1")).unwrap();
        (dir, path)
    }

    #[test]
    fn large_log_keeps_head_and_tail_and_marks_the_gap() {
        let (_dir, path) = folder();
        let lines: String = (0..10_000).map(|n| format!("line {n}\n")).collect();
        fs::write(path.join("nodes/server-1/journal.log"), &lines).unwrap();
        fs::write(path.join("nodes/server-1/console.log"), "short\x1b[2J\n").unwrap();
        let run = read(&path, 8000, &Redactor::new()).unwrap();
        let [console, journal] = run.logs.as_slice() else { panic!("{:?}", run.logs) };
        assert_eq!((console.text.as_str(), console.cut_bytes), ("short\\x1b[2J\n", 0));
        assert!(journal.text.starts_with("line 0\nline 1\n") && journal.text.ends_with("\nline 9999\n"));
        let kept = lines.len() as u64 - journal.cut_bytes;
        assert!((7900..=8000).contains(&kept), "{kept}");
        let marker = format!("\n[… {} bytes omitted; see the run folder for the full log …]\nline ", journal.cut_bytes);
        assert!(journal.text.contains(&marker), "{}", journal.text);
    }

    #[test]
    fn symlinks_are_not_followed() {
        let (_dir, path) = folder();
        fs::write(path.join("secret"), "secret").unwrap();
        for link in ["nodes/server-1/journal.log", "plan.json", "events.ndjson"] {
            std::os::unix::fs::symlink(path.join("secret"), path.join(link)).unwrap();
        }
        std::os::unix::fs::symlink(&path, path.join("nodes/server-2")).unwrap();
        nix::unistd::mkfifo(path.join("output.log").as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let run = read(&path, 8000, &Redactor::new()).unwrap();
        assert!(run.logs.is_empty() && run.lacks.len() == 4, "{run:?}");
        let (_other, elsewhere) = folder();
        fs::write(elsewhere.join("nodes/server-1/host.log"), "secret").unwrap();
        fs::remove_dir_all(path.join("nodes")).unwrap();
        std::os::unix::fs::symlink(elsewhere.join("nodes"), path.join("nodes")).unwrap();
        assert!(read(&path, 8000, &Redactor::new()).unwrap().logs.is_empty());
    }

    #[test]
    fn invalid_run_folder_is_reported() {
        let (_dir, path) = folder();
        fs::write(path.join("verdict.json"), Record::passed(2).verdict.unwrap().to_string()).unwrap();
        let read_error = |path: &Utf8Path| read(path, 0, &Redactor::new()).unwrap_err().to_string();
        assert!(read_error(&path).starts_with("verdict.json: belongs to run"), "{}", read_error(&path));
        assert!(read_error(&path.join("nodes")).ends_with("is not a run folder: run.json is missing"));
    }

    #[test]
    fn a_run_that_cannot_be_read_has_no_verdict_and_says_why() {
        let (_dir, path) = folder();
        let name_and_reason = || {
            let error = read(&path, 0, &Redactor::new()).unwrap_err();
            let run = unreadable(&path, error, &Redactor::new()).unwrap();
            assert_eq!((run.outcome, run.lacks.len()), (crate::Outcome::Unfinished, 1));
            (run.name.clone(), run.why())
        };
        let why = |document: &str| format!("failed to read the run folder: {document}: ");
        fs::write(path.join("verdict.json"), "{").unwrap();
        let (name, reason) = name_and_reason();
        assert!(name == "smoke" && reason.starts_with(&why("verdict.json")), "{name}: {reason}");
        fs::write(path.join("run.json"), "").unwrap();
        let (name, reason) = name_and_reason();
        assert!(name == path.file_name().unwrap() && reason.starts_with(&why("run.json")), "{name}: {reason}");
        let mistyped = path.join("rnu-2");
        let error = read(&mistyped, 0, &Redactor::new()).unwrap_err();
        assert!(unreadable(&mistyped, error, &Redactor::new()).is_err(), "it is no run");
    }
}
