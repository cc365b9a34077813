//! `harness attempt`: runs any command once, as a run with records. `harness detect --command` starts it.

use std::fs::File;
use std::io::{BufRead, BufReader, Read as _, Seek as _, SeekFrom};
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use kvm::{CommandSpec, ExitInfo, Sink, Stdin, Supervisor};
use record::RunDir;
use record::blocking::blocking;
use record::error::CommandError;
use record::event::{EventKind, EventSink, PhaseOutcome};
use record::exit::Blame;
use record::failure::Failure;
use record::origin::{TestKind, Tested};
use record::run_result::{RunReport, SCHEMA_VERSION};
use support::text::{human_ms, millis};
use verdict::{Catalogue, Classifier, Context, Health, Verdict, scan_reader};

use crate::cli::common::live_run::end_records;
use crate::cli::common::run_setup::{RunSetup, RunSubject};
use crate::cli::common::signals::Signals;
use crate::cli::common::telemetry;
use crate::cli::diagnose::load_catalogue;
use crate::cli::{Global, block_on, redactor};
use crate::reporter::{self, Format, RecordReporter, Reporter};
use runner::formation;
use runner::formation::judge::health;
use runner::origin::{self, variable};
use runner::steps::junit_report::{Case, cases};

/// Time allowed for a command to exit after it is asked to terminate.
const GRACE: Duration = Duration::from_secs(10);
/// Maximum amount of output that is kept and read.
const OUTPUT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// How much of the output is read at a time while it is copied.
const LINES_BYTES: u64 = 1024 * 1024;
/// How much of the end of the output is searched for the failure reason.
const TAIL_BYTES: u64 = 16 * 1024;
/// Maximum length of the quoted failure reason.
const REASON_CHARS_MAX: usize = 200;
/// The name of the file with the command's output.
const OUTPUT: &str = "output.log";
/// The name of the file in which the guard reports why it could not start the command.
const START_ERROR: &str = "start-error";
/// How many failed tests are named.
const NAMED_MAX: usize = 5;

mod start_error;

/// `harness attempt`
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    harness attempt --name unit --time-limit 5m -- go test ./...")]
pub(super) struct Args {
    /// The command's name in records and reports
    #[arg(long)]
    name: String,
    /// Time after which the command is terminated: 10m, 90s
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    time_limit: Duration,
    /// The JUnit report that the command writes
    #[arg(long, value_name = "PATH")]
    junit: Option<Utf8PathBuf>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// How a command ended.
enum End {
    Exited(ExitInfo),
    NotStarted(Failure),
    TimedOut,
    Interrupted(String),
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let folders = global.folders()?;
    block_on(attempt(args, folders))
}

async fn attempt(args: Args, folders: record::Folders) -> Result<u8, CommandError> {
    let mut signals = Signals::open()?;
    let supervisor = Supervisor::new()
        .map_err(|error| CommandError::new(Blame::Environment, "preparing to start processes", &error))?;
    let (sink, events) = EventSink::new();
    let argv: Vec<&[u8]> = args.command.iter().map(|word| word.as_bytes()).collect();
    let subject = RunSubject {
        name: args.name.clone(),
        k3s: "none: a command".to_owned(),
        tested: Tested { kind: TestKind::Command, digest: origin::digest(&argv), ..Tested::default() },
        options: Vec::new(),
        attempt: origin::attempt(&origin::variables),
    };
    let RunSetup { began, lab, header, record } =
        RunSetup::prepare_unless_stopped(subject, &supervisor, &folders, &sink, &mut signals).await?;
    let recorders: Vec<Box<dyn Reporter>> = vec![Box::new(RecordReporter::new(record.events()))];
    let driven =
        tokio::spawn(reporter::drive(events, reporter::for_format(Format::Json, redactor().clone()), recorders));
    sink.emit(EventKind::RunStarted {
        run: header.run.clone(),
        scenario: args.name.clone(),
        profile: String::new(),
        k3s: header.k3s.clone(),
        nodes: Vec::new(),
        run_dir: record.path().to_string(),
    });
    let output = lab.disks().join(OUTPUT);
    let end = run_command(&args, &supervisor, &output, &mut signals).await;
    // Time spent analysing a failure does not count as test time.
    let elapsed_ms = millis(began.elapsed());
    let mut failure = failure(end, &args);
    if let Some(failure) = failure.as_mut().filter(|failure| failure.blame == Blame::Product) {
        let (report, output) = (args.junit.clone(), output.clone());
        let since = header.started.into();
        failure.chain.extend(blocking(move || failure_reasons(report.as_deref(), since, &output)).await);
    }
    let blame = failure.as_ref().map(|failure| failure.blame);
    let attribution = blame.and_then(Blame::unless_interrupted);
    let context = Context {
        health: health(failure.as_ref()),
        blame: attribution,
        errors: failure.as_ref().map_or_else(Vec::new, |failure| failure.chain.clone()),
        ..Context::default()
    };
    // The evidence does not change the blame: a test of full-disk handling also prints full-disk errors.
    let (output_path, run_context) = (output.clone(), context.clone());
    let (verdict, caveat) = blocking(move || classify_output(&output_path, &run_context)).await?;
    save_output(&record, &output).await;
    let report = RunReport {
        schema_version: SCHEMA_VERSION,
        run: header.run.clone(),
        scenario: args.name,
        k3s: header.k3s,
        caveats: caveat.into_iter().collect(),
        passed: blame.is_none(),
        failure_expected: false,
        exit_code: blame.map_or(0, Blame::exit_code),
        blame,
        quarantined: None,
        failure,
        verdict: Verdict { attribution, ..verdict },
        context,
        restarts: Vec::new(),
        leftovers: Vec::new(),
        abandoned: formation::remove(lab).await.err().into_iter().collect(),
        records_lost: None,
        phases: Vec::new(),
        elapsed_ms,
        image: None,
        pulled_images: Vec::new(),
        slowdown: None,
        run_dir: record.path().to_string(),
    };
    let (report, not_kept) = end_records(&record, &sink, report, || (), driven).await;
    telemetry::send(record.path()).await;
    not_kept.map_or(Ok(report.exit_code), |why| Err(CommandError::plain(Blame::Environment, why)))
}

/// Runs the command until it exits, its time limit passes, or a signal arrives.
async fn run_command(
    args: &Args,
    supervisor: &Supervisor,
    output: &Utf8Path,
    signals: &mut Signals,
) -> Result<End, kvm::Error> {
    // `harness guard` starts the command, and kills all its descendants if this process exits for any reason.
    let start_error = output.with_file_name(START_ERROR);
    let guarded = ["guard", "--start-error", start_error.as_str(), "--"].into_iter();
    let guarded = guarded.chain(args.command.iter().map(String::as_str));
    let mut spec = CommandSpec::new(args.name.as_str(), "/proc/self/exe").args(guarded);
    spec.stdin = Stdin::HeldOpen;
    // A harness started by the command may work in another checkout, so it does not inherit the campaign's sources.
    spec.env = vec![(variable::SOURCES.to_owned(), String::new())];
    let sink = Sink::FileAndTail { path: output.to_owned(), file_max_bytes: OUTPUT_BYTES_MAX, tail_bytes: 0 };
    (spec.stdout, spec.stderr) = (sink.clone(), sink);
    let process = supervisor.spawn(spec).await?;
    let end = tokio::select! {
        exit = process.exited() => End::Exited(exit),
        () = tokio::time::sleep(args.time_limit) => End::TimedOut,
        signal = signals.next() => End::Interrupted(signal.to_string()),
    };
    // Also terminates any processes that the command left running.
    if let Err(survivor) = process.terminate(GRACE).await {
        tracing::error!(%survivor, "a process of the command is left behind");
    }
    // The exit code cannot show a failed start, because the command may exit with the same code.
    let (name, program) = (args.name.clone(), args.command.first().cloned().unwrap_or_default());
    let not_started = blocking(move || start_error::read(&start_error, &name, &program)).await;
    Ok(not_started.map_or(end, End::NotStarted))
}

/// Why the attempt failed, or `None` if it passed.
fn failure(end: Result<End, kvm::Error>, args: &Args) -> Option<Failure> {
    let name = &args.name;
    match end {
        Ok(End::Exited(exit)) if exit.success() => None,
        Ok(End::NotStarted(failure)) => Some(failure),
        Ok(End::Exited(exit)) => Some(Failure::product(match (exit.code, exit.signal) {
            (Some(code), _) => format!("{name} exited with status {code}"),
            (_, Some(signal)) => format!("{name} was killed by signal {signal}"),
            _ => format!("{name} ended"),
        })),
        Ok(End::TimedOut) => {
            let limit = human_ms(millis(args.time_limit));
            Some(Failure { timed_out: true, ..Failure::product(format!("{name} did not end within {limit}")) })
        }
        Ok(End::Interrupted(signal)) => Some(Failure::new(Blame::Interrupted, format!("interrupted by {signal}"))),
        Err(error) => Some(Failure::from_error(Blame::Environment, format!("starting {name}"), &error)),
    }
}

/// Returns the command's own reason for failing: the failed tests in its report, else the output line that names the
/// cause, else the last line.
fn failure_reasons(report: Option<&Utf8Path>, since: SystemTime, output: &Utf8Path) -> Vec<String> {
    let mut reasons = Vec::new();
    match report.map(|report| failed_tests(report, since)) {
        Some(Ok(Some(failed))) => return vec![failed],
        Some(Err(why)) => reasons.push(why),
        _ => {}
    }
    let mut end = String::new();
    let tail = File::open(output).and_then(|mut file| {
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        end = String::from_utf8_lossy(&bytes).into_owned();
        Ok(())
    });
    // Without output there is no line to quote.
    if tail.is_ok() {
        let last = || end.lines().rfind(|line| !line.trim().is_empty()).map(str::to_owned);
        let reason = verdict::cause_in(&end).or_else(last);
        // Redact before truncating: the redactor would not recognise part of a secret.
        reasons.extend(reason.map(|line| redactor().clean(line.trim()).chars().take(REASON_CHARS_MAX).collect()));
    }
    reasons
}

/// Classifies the command's output. If the project's failure modes cannot be read, uses the shipped ones and returns a
/// caveat. Without a verdict, the attempt would be rerun as if it had not failed.
fn classify_output(output: &Utf8Path, context: &Context) -> Result<(Verdict, Option<String>), CommandError> {
    // Loading all modes takes longer than many tests do, so load them only if there is a failure and output to explain
    // it.
    let has_lines = output.metadata().is_ok_and(|meta| meta.len() > 0);
    let mut caveat = None;
    let catalogue = if context.health == Health::Passed || !has_lines {
        Catalogue::from_modes(Vec::new())
            .map_err(|error| CommandError::new(Blame::Harness, "making an empty catalogue", &error))?
    } else {
        load_catalogue(None).or_else(|error| {
            caveat = Some(format!("the project's own failure modes are not known: {}", error.chain.join(": ")));
            verdict::shipped::catalogue()
                .map_err(|error| CommandError::new(Blame::Harness, "reading the shipped catalogue", &error))
        })?
    };
    let mut classifier = Classifier::new(&catalogue);
    if let Ok(file) = File::open(output) {
        // Lines read before an error still count.
        let _ = scan_reader(OUTPUT, BufReader::new(file.take(OUTPUT_BYTES_MAX)), &mut classifier);
    }
    Ok((classifier.conclude(context), caveat))
}

/// Copies the output into the run folder. It is copied line by line so that secrets are redacted, and no faster than
/// the disk can write it.
async fn save_output(record: &RunDir, output: &Utf8Path) {
    let log = record.log(OUTPUT, OUTPUT_BYTES_MAX);
    let output = output.to_owned();
    let Ok(file) = blocking(move || File::open(output)).await else { return };
    let mut lines = BufReader::new(file.take(OUTPUT_BYTES_MAX));
    loop {
        let (rest, read) = blocking(move || {
            let read = read_line_batch(&mut lines);
            (lines, read)
        })
        .await;
        lines = rest;
        if read.is_empty() {
            break;
        }
        for line in read {
            log.line(line);
        }
        if record.drain().await.is_err() {
            break;
        }
    }
}

/// Reads about one MiB of lines. Returns an empty list at the end of the input.
fn read_line_batch(from: &mut impl BufRead) -> Vec<String> {
    let (mut lines, mut bytes) = (Vec::new(), 0);
    while bytes < LINES_BYTES {
        let mut line = Vec::new();
        match from.take(LINES_BYTES).read_until(b'\n', &mut line) {
            Ok(read) if read > 0 => bytes += read as u64,
            _ => break,
        }
        lines.push(String::from_utf8_lossy(&line).trim_end_matches(['\n', '\r']).to_owned());
    }
    lines
}

/// Lists the failed tests of a JUnit report in one line, or returns `None` if none failed.
///
/// # Errors
/// Returns a message if the report cannot be read, or predates `since` and so belongs to an earlier attempt.
fn failed_tests(path: &Utf8Path, since: SystemTime) -> Result<Option<String>, String> {
    cases(path, since, "command").map(list_failed)
}

fn list_failed(cases: Vec<Case>) -> Option<String> {
    let failed = cases.into_iter().filter(|case| case.outcome == PhaseOutcome::Failed);
    let mut names: Vec<String> = failed.map(|case| case.name).collect();
    names.sort();
    let more = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!names.is_empty()).then(|| format!("failed: {}{rest}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failed_tests_of_a_command_are_named() {
        let report = |names: &[&str]| {
            let failed: String =
                names.iter().map(|name| format!("<testcase name='{name}'><failure/></testcase>")).collect();
            let file = tempfile::NamedTempFile::new().unwrap();
            let text =
                format!("<testsuite timestamp='2026-12-17T19:10:14'><testcase name='good'/>{failed}</testsuite>");
            std::fs::write(file.path(), text).unwrap();
            failed_tests(Utf8Path::from_path(file.path()).unwrap(), SystemTime::UNIX_EPOCH).unwrap()
        };
        assert_eq!(report(&[]), None);
        assert_eq!(report(&["b", "a &#34;x&#34;"]).as_deref(), Some("failed: a \"x\", b"));
        assert_eq!(report(&["a"; 7]).as_deref(), Some("failed: a, a, a, a, a and 2 more"));
    }
}
