//! `harness diagnose`: finds the cause of a failure in logs from any source.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use camino::{Utf8Path, Utf8PathBuf};
use verdict::{Catalogue, Outcome, Verdict};

use crate::cli::common::find_run::logs_removed;
use crate::cli::common::open_history::with_history;
use crate::cli::common::test_filter::project;
use crate::cli::{Global, ask_model, plain, print, print_value};
use crate::reporter::text_columns;
use diagnose::{Diagnosis, Error, Input, Limits, diagnose, names_of};
use history::is_run_id;
use record::error::CommandError;
use record::exit::{self, Blame};
use support::text::{count_of, millis};

/// Maximum number of logs, and of notes, listed in the text output.
const LISTED_MAX: usize = 8;

const HELP: &str = "PATH is one of:
  - a log, plain or compressed (gzip, zstd), from k3s, etcd, systemd, the kernel, QEMU or curl; it may be wrapped
    by journald (short, cat, json, export), Docker, containerd or a CI system
  - a run folder or a bundle
  - a folder or an archive (zip, tar, tar.gz, tar.zst) of CI artifacts, including nested archives
  - `-` for standard input
  - if no such file exists, a run on this machine: its id, a prefix or suffix of the id, or `last`
File types are detected by content. Nodes are identified by folder names, file names and log lines, or else
reported as unknown.

A log is reported as healthy only if a job, test or cluster reports success at the end, or k3s has been up and quiet
for minutes, and nothing contradicts that.
A log that shows neither failure nor success is reported as not recognised.

--ask-model sends the verdict and its evidence, with secrets redacted, to your language model and prints the model's
guess below the verdict. The service must offer a chat completions API. Set HARNESS_MODEL_URL
(https://…/v1/chat/completions), HARNESS_MODEL (the model's name) and HARNESS_MODEL_KEY.

Exit codes:
    0  diagnosed: a failure mode, a look-alike, a run that passed, or a healthy log
    2  usage error: an invalid flag or catalogue, or a run whose logs were removed
    3  an input cannot be read or contains no logs
    5  inconclusive: no known mode, only a symptom, or nothing was recognised

Examples:
    harness diagnose last
    harness diagnose server-1.log server-2.log.gz
    harness diagnose job-artifacts.zip --json
    journalctl -D ./journal -o export | harness diagnose -
    harness catalogue new SITE-1 --from job.log     # recognise an unknown failure next time";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Logs, archives, folders or runs to read; use - for standard input
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Print the verdict as JSON
    #[arg(long)]
    json: bool,
    /// Folder of YAML files with custom failure modes, in addition to the built-in ones [default: `catalogue` in
    /// harness.yaml]
    #[arg(long, value_name = "DIR")]
    catalogue: Option<Utf8PathBuf>,
    /// Also ask a language model to suggest a cause
    #[arg(long, conflicts_with = "json")]
    ask_model: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let catalogue = load_catalogue(args.catalogue.as_deref())?;
    let mut inputs = Vec::with_capacity(args.paths.len());
    for path in args.paths {
        inputs.push(match find_run_folder(global, &path)? {
            Some(folder) => Input::Path(folder.into_std_path_buf()),
            None if path.as_os_str() == "-" => Input::Stdin,
            None => Input::Path(path),
        });
    }
    if inputs.iter().filter(|input| **input == Input::Stdin).count() > 1 {
        return Err(CommandError::plain(Blame::Configuration, "standard input (-) can be read only once"));
    }
    let began = Instant::now();
    let mut diagnosis = diagnose(&inputs, &catalogue, &Limits::default()).map_err(|error| unreadable(&error))?;
    let folders = inputs.iter().filter_map(|input| if let Input::Path(path) = input { path.to_str() } else { None });
    if diagnosis.logs.is_empty()
        && let Some(error) = folders.map(Utf8Path::new).find_map(logs_removed)
    {
        return Err(error);
    }
    let bytes: u64 = diagnosis.logs.iter().map(|log| log.bytes).sum();
    tracing::info!(bytes, elapsed_ms = millis(began.elapsed()), peak_rss_kib = peak_rss_kib(), "read the logs");
    if args.json {
        for note in &diagnosis.notes {
            // Standard error may be closed; only the verdict matters.
            let _ = std::io::Write::write_all(&mut std::io::stderr(), plain(&format!("note: {note}\n")).as_bytes());
        }
        print_value(&diagnosis.verdict)?;
    } else {
        name_by_path(&mut diagnosis, &inputs);
        print(&render_diagnosis(&diagnosis));
        let went_well = matches!(diagnosis.verdict.outcome, Outcome::Passed | Outcome::Healthy);
        if args.ask_model && !went_well {
            ask_model::show(&diagnosis.verdict.render_human());
        }
    }
    Ok(exit_code(&diagnosis))
}

/// Loads the shipped catalogue plus the modes in the named folder, or else in the project's folder.
pub(super) fn load_catalogue(named: Option<&Utf8Path>) -> Result<Catalogue, CommandError> {
    let of_project = || match project() {
        Ok(project) => project.config().catalogue.clone().zip(project.file().map(ToOwned::to_owned)),
        // An invalid `harness.yaml` must not prevent reading logs.
        Err(error) => {
            tracing::warn!("failed to load the project's failure modes: {}", error.chain.join(": "));
            None
        }
    };
    let named = named.map(|dir| (dir.to_owned(), "failed to load the catalogue".to_owned()));
    let of_project =
        || of_project().map(|(dir, file)| (dir, format!("failed to load the catalogue configured in {file}")));
    match named.or_else(of_project) {
        Some((dir, what)) => {
            diagnose::site_catalogue::load(&dir).map_err(|error| CommandError::new(Blame::Configuration, what, &error))
        }
        None => verdict::shipped::catalogue()
            .map_err(|error| CommandError::new(Blame::Harness, "failed to load the built-in catalogue", &error)),
    }
}

/// Diagnoses the logs of a run folder, using paths that can be opened. Returns `None` if there are no logs.
pub(super) fn of_run(folder: &Utf8Path) -> Result<Option<Verdict>, CommandError> {
    let inputs = [Input::Path(folder.as_std_path().to_owned())];
    let diagnosis = diagnose(&inputs, &load_catalogue(None)?, &Limits::default());
    let Some(mut diagnosis) = diagnosis.ok().filter(|diagnosis| !diagnosis.logs.is_empty()) else { return Ok(None) };
    name_by_path(&mut diagnosis, &inputs);
    Ok(Some(diagnosis.verdict))
}

/// Replaces log names with paths that can be opened here. A diagnosis only keeps the part of a path that may name a
/// node.
fn name_by_path(diagnosis: &mut Diagnosis, inputs: &[Input]) {
    let paths =
        inputs.iter().filter_map(|input| if let Input::Path(path) = input { Some(path.as_path()) } else { None });
    let paths: Vec<&Path> = paths.collect();
    let named = names_of(&paths).into_iter().zip(paths.iter().map(|path| path.display().to_string()));
    let named: Vec<(String, String)> = named.collect();
    let by_path = |name: &mut String| {
        let found = named.iter().find_map(|(short, path)| {
            let rest = name.strip_prefix(short.as_str()).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
            Some(format!("{}{rest}", path.trim_end_matches('/')))
        });
        *name = found.unwrap_or_else(|| std::mem::take(name));
    };
    let verdict = &mut diagnosis.verdict;
    verdict.evidence.iter_mut().for_each(|line| by_path(&mut line.origin));
    if let Some(tail) = &mut verdict.last_words {
        // The advice names the same log: `begin with line 7 of job.log: …`.
        let short = format!(" of {}: ", tail.origin);
        by_path(&mut tail.origin);
        let path = format!(" of {}: ", tail.origin);
        verdict.remedy.iter_mut().for_each(|advice| *advice = advice.replace(&short, &path));
    }
    diagnosis.logs.iter_mut().for_each(|log| by_path(&mut log.name));
}

/// Returns the folder of the run with this name. Returns `None` if a file has this name, or there is no such run.
fn find_run_folder(global: &Global, path: &Path) -> Result<Option<Utf8PathBuf>, CommandError> {
    let name = path.to_str().filter(|name| is_run_id(name) && path.symlink_metadata().is_err());
    let runs =
        name.and_then(|_| Some(global.folders().ok()?.runs())).filter(|runs| runs.is_dir() || name == Some("last"));
    let (Some(name), Some(runs)) = (name, runs) else { return Ok(None) };
    let found = with_history(global, |store| match store.run(name) {
        Err(history::Error::NoSuchRun(_)) if name != "last" => Ok(None),
        found => found.map(Some),
    })?;
    Ok(found.map(|listed| runs.join(listed.run.id)))
}

fn unreadable(error: &Error) -> CommandError {
    CommandError::new(Blame::Environment, "failed to read the logs", error)
}

fn exit_code(diagnosis: &Diagnosis) -> u8 {
    let verdict = &diagnosis.verdict;
    match verdict.outcome {
        Outcome::Passed | Outcome::Healthy => 0,
        Outcome::Failed | Outcome::Interrupted if verdict.id.is_some() || verdict.look_alike.is_some() => 0,
        Outcome::Failed | Outcome::Interrupted | Outcome::NothingRecognised => exit::UNKNOWN,
    }
}

/// Renders the verdict as `run` prints it, followed by the logs that it is based on.
fn render_diagnosis(diagnosis: &Diagnosis) -> String {
    let mut out = diagnosis.verdict.render_within(text_columns(0, verdict::COLUMNS));
    let bytes = diagnosis.logs.iter().map(|log| log.bytes).sum();
    let lines: u64 = diagnosis.logs.iter().map(|log| log.lines).sum();
    let _ = writeln!(out, "read: {}, {}, {lines} lines", count_of(diagnosis.logs.len(), "log"), size(bytes));
    for log in diagnosis.logs.iter().take(LISTED_MAX) {
        let node = log
            .node
            .as_deref()
            .map_or_else(|| "node taken from the log lines".to_owned(), |node| format!("node {node}"));
        let source = match log.source {
            verdict::SourceKind::Unknown => String::new(),
            kind => format!(", {kind}"),
        };
        let _ = writeln!(out, "  {}  {node}{source}, {}", log.name, size(log.bytes));
    }
    note_omitted(&mut out, diagnosis.logs.len());
    if !diagnosis.notes.is_empty() {
        out.push_str("notes\n");
    }
    for note in diagnosis.notes.iter().take(LISTED_MAX) {
        let _ = writeln!(out, "  {note}");
    }
    note_omitted(&mut out, diagnosis.notes.len());
    out
}

fn note_omitted(out: &mut String, total: usize) {
    if total > LISTED_MAX {
        let _ = writeln!(out, "  and {} more", total - LISTED_MAX);
    }
}

/// Formats a size for display.
pub(super) fn size(bytes: u64) -> String {
    match bytes {
        0..=9_999 => format!("{bytes} bytes"),
        10_000..=9_999_999 => format!("{} KB", bytes / 1000),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}

/// Peak resident memory of this process in KiB, or 0 if the kernel does not report it.
fn peak_rss_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()).and_then(|kib| kib.parse().ok()).unwrap_or(0)
}
