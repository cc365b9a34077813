//! `harness report`: writes a report of runs, in a form for people, CI services or programs.

use camino::{Utf8Path, Utf8PathBuf};
use history::{Filter, is_run_id};
use jiff::SignedDuration;
use record::error::CommandError;
use record::exit::Blame;
use report::{
    COMMENT_BYTES_MAX, JUNIT_BYTES_MAX, Outcome, PAGE_LOGS_BYTES_MAX, ReadError, ReportedRun, SUMMARY_BYTES_MAX, html,
    json, junit, markdown, otlp, trace,
};

use crate::cli::bundle::{Unpacked, unpack};
use crate::cli::common::find_run::NamedRun;
use crate::cli::common::open_history::with_history;
use crate::cli::common::redaction::redactor;
use crate::cli::{Global, write_out};
use runner::telemetry;

/// Maximum number of runs in one report.
const RUNS_MAX: usize = 5000;
/// Maximum number of recent runs of the same test in a run's report, including the run itself.
const RECENT_MAX: usize = 30;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness report last --format html --out run.html
    harness report last --format markdown >> \"$GITHUB_STEP_SUMMARY\"
    harness report last --format markdown --comment
    harness report last --format junit --out junit.xml")]
pub(super) struct Args {
    /// The runs: an id, a prefix or suffix of one, `last`, the path of a run folder, or a bundle
    #[arg(required = true, value_name = "RUN")]
    runs: Vec<String>,
    /// The report's format
    #[arg(long, value_enum)]
    format: Format,
    /// Shorten the Markdown to fit in a pull request comment
    #[arg(long)]
    comment: bool,
    /// Write to this file instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<Utf8PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// A self-contained HTML file, including logs
    Html,
    /// Markdown, for a job summary
    Markdown,
    /// JUnit XML, for a CI service
    Junit,
    /// A trace that opens in Perfetto (ui.perfetto.dev)
    Trace,
    /// An OpenTelemetry trace in OTLP/HTTP format
    Otlp,
    /// Machine-readable JSON
    Json,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    if args.comment && args.format != Format::Markdown {
        return Err(CommandError::plain(Blame::Configuration, "--comment requires --format markdown"));
    }
    let (folders, _unpacked) = find(global, &args.runs)?;
    if folders.len() > RUNS_MAX {
        return Err(CommandError::plain(Blame::Configuration, format!("a report can contain at most {RUNS_MAX} runs")));
    }
    let mut runs = read_all(&folders, args.format == Format::Html)?;
    if let [run] = runs.as_mut_slice() {
        add_recent(global, run);
    }
    let text = match args.format {
        Format::Html => html(&runs),
        Format::Markdown => markdown(&runs, if args.comment { COMMENT_BYTES_MAX } else { SUMMARY_BYTES_MAX }),
        Format::Trace => trace(&runs),
        Format::Otlp => otlp(&runs, &telemetry::context()),
        Format::Json => json(&runs),
        Format::Junit => junit(&runs, JUNIT_BYTES_MAX)
            .map_err(|error| CommandError::new(Blame::Harness, "failed to write the report", &error))?,
    };
    deliver(&text, args.out.as_deref())?;
    Ok(0)
}

/// Writes a report into a file, or to standard output.
pub(super) fn deliver(text: &str, out: Option<&Utf8Path>) -> Result<(), CommandError> {
    let Some(path) = out else {
        write_out(text);
        return Ok(());
    };
    std::fs::write(path, text)
        .map_err(|error| CommandError::new(Blame::Environment, format!("failed to write {path}"), &error))
}

/// Adds the earlier runs of the same test with the same k3s on the same branch. Does nothing for a run that is not in
/// this machine's history. A history error is only a warning.
pub(super) fn add_recent(global: &Global, run: &mut ReportedRun) {
    let Ok(folders) = global.folders() else { return };
    if !is_run_id(&run.id) || !folders.runs().join(&run.id).is_dir() {
        return;
    }
    let found = with_history(global, |store| {
        let reported = store.run(&run.id)?.run;
        // All runs up to and including this one.
        let until = reported.started.checked_add(SignedDuration::from_millis(1)).ok();
        let same = Filter { until, ..store.same_test(&reported)? };
        Ok(history::trends::recent(&store.runs(&same, RECENT_MAX)?, same.branch.as_deref()))
    });
    match found {
        Ok(recent) => run.recent = recent.map(|recent| recent.plain(redactor())),
        Err(error) => tracing::warn!("omitting the test's earlier runs from the report: {}", error.chain.join(": ")),
    }
}

/// Run folders, each with the name that the user has given.
type NamedFolders<'a> = Vec<(&'a str, Utf8PathBuf)>;

/// Finds the runs. The folders of unpacked archives exist as long as the second value.
fn find<'a>(global: &Global, named: &'a [String]) -> Result<(NamedFolders<'a>, Vec<Unpacked>), CommandError> {
    let (mut folders, mut unpacked) = (NamedFolders::new(), Vec::new());
    for name in named {
        if Utf8Path::new(name).is_file() {
            let archive = unpack(Utf8Path::new(name))?;
            folders.extend(archive.folders.iter().map(|folder| (name.as_str(), folder.clone())));
            unpacked.push(archive);
        } else {
            folders.push((name, NamedRun::find(global, name)?.folder));
        }
    }
    Ok((folders, unpacked))
}

/// Reads a run folder, with at most `logs_bytes_max` bytes of its logs.
pub(super) fn read(named: &str, folder: &Utf8Path, logs_bytes_max: u64) -> Result<ReportedRun, CommandError> {
    report::read(folder, logs_bytes_max, redactor()).map_err(|error| read_error(named, &error))
}

fn read_error(named: &str, error: &ReadError) -> CommandError {
    CommandError::new(Blame::Configuration, format!("failed to read the run {named}"), error)
}

/// Reads the runs. An HTML page includes the logs of a single run, or of those among several runs that did not pass,
/// with an equal share of the space each. Among several runs, an unreadable one is reported without a verdict and does
/// not affect the others.
fn read_all(folders: &NamedFolders<'_>, with_logs: bool) -> Result<Vec<ReportedRun>, CommandError> {
    if let [(named, folder)] = &folders[..] {
        return Ok(vec![read(named, folder, if with_logs { PAGE_LOGS_BYTES_MAX } else { 0 })?]);
    }
    let read_one = |(named, folder): &(&str, Utf8PathBuf), logs_bytes_max: u64| {
        let run = report::read(folder, logs_bytes_max, redactor());
        let run = run.or_else(|error| report::unreadable(folder, error, redactor()));
        run.map_err(|error| read_error(named, &error))
    };
    let mut runs = folders.iter().map(|found| read_one(found, 0)).collect::<Result<Vec<ReportedRun>, _>>()?;
    let is_wanted = |run: &ReportedRun| with_logs && run.outcome != Outcome::Passed;
    let count = runs.iter().filter(|run| is_wanted(run)).count().max(1) as u64;
    for (found, run) in folders.iter().zip(&mut runs).filter(|(_, run)| is_wanted(run)) {
        *run = read_one(found, PAGE_LOGS_BYTES_MAX / count)?;
    }
    Ok(runs)
}
