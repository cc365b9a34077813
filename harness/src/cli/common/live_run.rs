//! A run in progress: its events and reporters, the signals that stop it, and the evidence for its verdict.

use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use kvm::Supervisor;
use lab::ledger::{Admission, AdmissionPolicy, Ledger};
use lab::{AlarmBell, Guard, LabDirs, alarm};
use model::plan::Plan;
use record::error::{CommandError, chain_of};
use record::event::{EventKind, EventSink, Events};
use record::exit::Blame;
use record::failure::Failure;
use record::run_result::RunReport;
use record::{RunDir, RunHeader};
use support::text::millis;
use tokio::task::JoinHandle;
use verdict::Classifier;

use crate::cli::common::run_setup::RunSetup;
use crate::cli::common::signals::{self, Signals};
use crate::cli::common::telemetry;
use crate::cli::diagnose::load_catalogue;
use crate::cli::history;
use crate::cli::keep::{self, RelayLink};
use crate::cli::run::{Args, Job};
use crate::cli::{print_from_thread, quarantine, redactor};
use crate::reporter::{self, Format, RecordReporter, Reporter, summary};
use runner::formation::judge::{self, EndedRun};
use runner::formation::{self, LabSetup, PartialResult, RunInputs, StartedLab};

/// Time allowed for printing the summary after a signal.
const SUMMARY_TIMEOUT: Duration = Duration::from_millis(200);

/// The parts of a run that exist from before its plan until its end.
pub(in crate::cli) struct LiveRun {
    began: Instant,
    header: RunHeader,
    record: RunDir,
    pub(in crate::cli) sink: EventSink,
    pub(in crate::cli) supervisor: Supervisor,
    bell: AlarmBell,
    pub(in crate::cli) guard: Guard,
    classifier: Classifier,
    partial_result: PartialResult,
    listener: JoinHandle<()>,
    driven: EventsDelivered,
    relay: Option<RelayLink>,
}

/// How a run ended.
pub(in crate::cli) struct RunEnd {
    report: RunReport,
    /// Why there was no plan.
    error: Option<CommandError>,
    /// The lab, if it is kept.
    kept_lab: Option<StartedLab>,
    /// Whether the lab is frozen and can be resumed.
    is_frozen: bool,
}

impl LiveRun {
    /// Starts reporting events and handling signals. From here on, an interrupted run gets a verdict. Also returns the
    /// lab's folders.
    pub(in crate::cli) fn start(
        args: &Args,
        run_setup: RunSetup,
        supervisor: Supervisor,
        (sink, events): (EventSink, Events),
        signals: Signals,
    ) -> Result<(Self, LabDirs), CommandError> {
        let RunSetup { began, lab, header, record } = run_setup;
        let (bell, guard) = alarm::alarm();
        let catalogue = match &args.catalogue {
            Some(catalogue) => catalogue.clone(),
            None => load_catalogue(None)?,
        };
        let classifier = Classifier::new(&catalogue);
        let recorders: Vec<Box<dyn Reporter>> = vec![Box::new(RecordReporter::new(record.events()))];
        let printer = reporter::for_format(args.format, redactor().clone());
        let driven: EventsDelivered =
            tokio::spawn(reporter::drive(events, printer, recorders)).map(drop).boxed().shared();
        let partial_result = PartialResult::default();
        let emergency_report = EmergencyReport {
            header: header.clone(),
            record: record.clone(),
            classifier: classifier.clone(),
            partial_result: partial_result.clone(),
            sink: sink.clone(),
            driven: driven.clone(),
            format: args.format,
            began,
        };
        let on_abort = move |first, second| emergency_report.publish(first, second);
        let listener = signals::listen(signals, bell.clone(), sink.clone(), supervisor.clone(), on_abort);
        // If the lab may be kept, this process is already the one that owns it.
        let needs_owner = args.keep().needs_owner();
        let relay = needs_owner.then(|| RelayLink::take(bell.clone(), sink.clone())).transpose()?;
        let live_run = Self {
            began,
            header,
            record,
            sink,
            supervisor,
            bell,
            guard,
            classifier,
            partial_result,
            listener,
            driven,
            relay,
        };
        Ok((live_run, lab))
    }

    /// Reports what is about to be run.
    pub(in crate::cli) fn announce(&self, job: &Job) {
        let loaded = &job.loaded;
        self.sink.emit(EventKind::RunStarted {
            run: self.header.run.clone(),
            scenario: loaded.scenario.name.clone(),
            profile: loaded.profile.name.clone(),
            k3s: job.k3s.label.clone(),
            nodes: loaded.scenario.nodes.iter().map(|node| node.name.clone()).collect(),
            run_dir: self.record.path().to_string(),
        });
    }

    fn judge(&self, ended: &EndedRun) -> RunReport {
        judge::judge(ended, &self.header.run, millis(self.began.elapsed()))
    }

    /// Executes the plan and judges the result.
    pub(in crate::cli) async fn form(&self, args: &Args, plan: Plan, job: Job, dirs: LabDirs) -> RunEnd {
        let policy = AdmissionPolicy { wait_max: args.host_wait.wait_for_host, ..AdmissionPolicy::default() };
        let lab = LabSetup {
            classifier: self.classifier.clone().with_slowdown(plan.host.slowdown),
            plan,
            admission: Admission { ledger: Ledger::host_wide(), policy },
            mirrors: args.subject.mirrors.registry_mirror.clone(),
            folders: job.folders,
            dirs,
            record: self.record.clone(),
            supervisor: self.supervisor.clone(),
            bell: self.bell.clone(),
            guard: self.guard.clone(),
            sink: self.sink.clone(),
        };
        let inputs = RunInputs {
            lab,
            recipe: job.recipe,
            k3s: job.k3s,
            partial_result: self.partial_result.clone(),
            steps_folder: job.loaded.folder(),
            warm: args.warm(),
            frozen_as: args.frozen_as.clone(),
        };
        let wanted = |ended: &EndedRun| {
            let report = self.judge(ended);
            if self.guard.interrupted() {
                // The sender of the signal may kill this process before teardown finishes, so write the verdict now.
                self.record.write_json_detached("verdict.json", &report);
            }
            args.keep().lab_fate(report.passed, self.guard.interrupted())
        };
        let (ended, kept_lab) = formation::run(inputs, wanted).await;
        RunEnd { report: self.judge(&ended), error: None, kept_lab, is_frozen: ended.is_frozen }
    }

    /// Ends a run that has no plan.
    pub(in crate::cli) async fn abort(&self, error: CommandError, dirs: LabDirs) -> RunEnd {
        self.supervisor.shutdown(Duration::from_secs(1)).await;
        let abandoned: Vec<String> = formation::remove(dirs).await.err().into_iter().collect();
        for folder in &abandoned {
            self.sink.warn(format!("left behind: {folder}"));
        }
        let (dir, elapsed_ms) = (self.record.path().as_str(), millis(self.began.elapsed()));
        let report = judge::before_plan(&self.header, &error, dir, &self.classifier, elapsed_ms);
        RunEnd { report: RunReport { abandoned, ..report }, error: Some(error), kept_lab: None, is_frozen: false }
    }

    /// Writes the verdict and prints the summary. If the lab is kept, holds it until it is stopped or expires.
    pub(in crate::cli) async fn close(self, args: &Args, end: RunEnd) -> Result<RunReport, CommandError> {
        let Self { record, sink, listener, driven, relay, guard, .. } = self;
        let RunEnd { report, error, kept_lab, is_frozen } = end;
        // Listen before writing the verdict: a process that sees the verdict may signal this one, and by then the run's
        // own listener is gone.
        let until_stopped = Signals::open()?;
        // A run that ended with an error says nothing about what was tested, so the quarantine does not apply.
        let report = if error.is_none() { quarantine::excused(&args.quarantine, report) } else { report };
        let (report, not_kept) = end_records(&record, &sink, report, || listener.abort(), driven).await;
        let exit_code = report.exit_code;
        let print_and_hold = async {
            if let Some(error) = error {
                return Err(error);
            }
            let mut summary = if args.format == Format::Json { String::new() } else { reporter::summary(&report) };
            if let Some(not_kept) = not_kept.filter(|_| !summary.is_empty()) {
                summary.push_str(&format!("  {not_kept}\n"));
            }
            if is_frozen && !summary.is_empty() {
                let name = args.frozen_as.as_ref().unwrap_or(&report.run);
                summary.push_str(&format!("  the lab is frozen: `harness thaw {name}` resumes it\n"));
            }
            match (kept_lab, relay) {
                (Some(lab), Some(relay)) => {
                    let closing = keep::FinalReport { summary: &summary, exit_code, record: &record };
                    let held = keep::hold(lab, relay, args.keep_for, until_stopped, closing).await;
                    let _ = record.flush().await;
                    held?;
                }
                _ => print_unless_stopped(summary, until_stopped).await,
            }
            if args.frozen_as.is_some() && report.passed && !is_frozen {
                return Err(not_frozen(&guard));
            }
            Ok(report)
        };
        // Run both concurrently, so that the summary does not wait for the collector.
        tokio::join!(print_and_hold, telemetry::send(record.path())).0
    }
}

/// The error of `harness freeze` if the cluster formed but was not frozen.
fn not_frozen(guard: &Guard) -> CommandError {
    let why = "the cluster has formed, but is not frozen: a warning above says why";
    guard.interrupted_failure().map_or_else(|| CommandError::plain(Blame::Environment, why), CommandError::from)
}

/// Finishes a run: writes the verdict, adds the run to the history, calls `concluded`, and notifies the reporters. Also
/// returns the reason if the verdict could not be written.
pub(in crate::cli) async fn end_records(
    record: &RunDir,
    sink: &EventSink,
    report: RunReport,
    concluded: impl FnOnce(),
    driven: impl Future,
) -> (RunReport, Option<String>) {
    let (report, not_kept) = save_verdict(record, report).await;
    let history_warning = if not_kept.is_none() { history::record_run(record.path()).await } else { None };
    for warning in not_kept.iter().chain(&history_warning) {
        sink.warn(warning.clone());
    }
    concluded();
    sink.emit(report.finished());
    // The reporters exit on that event. The timeout keeps a blocked terminal from hanging the run.
    let _ = tokio::time::timeout(Duration::from_secs(5), driven).await;
    // Wait for the last event to be written. Skipped if writing the verdict failed, since the disk is then unresponsive.
    if not_kept.is_none() && record.flush().await.is_err() {
        // The reporters have exited, so they cannot show the run folder's own warning.
        tracing::warn!("waiting for the disk of {} to write the last events", record.path());
        let _ = record.drain().await;
    }
    (report, not_kept)
}

/// Writes the verdict, including which records were lost so far. Also returns the reason if that fails.
async fn save_verdict(record: &RunDir, report: RunReport) -> (RunReport, Option<String>) {
    let written = report.clone();
    match record.write_verdict(false, move |records_lost| RunReport { records_lost, ..written }).await {
        Ok(records_lost) => (RunReport { records_lost, ..report }, None),
        Err(error) => {
            let not_kept = format!("the verdict is not kept: {}", chain_of(&error).join(": "));
            (RunReport { records_lost: record.lost(), ..report }, Some(not_kept))
        }
    }
}

/// Prints the summary, unless a signal comes while the terminal is blocked.
async fn print_unless_stopped(text: String, mut signals: Signals) {
    let printing = print_from_thread(text);
    tokio::pin!(printing);
    tokio::select! {
        () = &mut printing => {}
        _ = signals.next() => {
            // A terminal that is not blocked accepts the text immediately.
            let _ = tokio::time::timeout(SUMMARY_TIMEOUT, printing).await;
        }
    }
}

/// Completes when the reporters have received the last event.
type EventsDelivered = Shared<BoxFuture<'static, ()>>;

/// Reports what is known about a run when a second signal aborts it.
struct EmergencyReport {
    header: RunHeader,
    record: RunDir,
    /// Used if the run has no evidence yet.
    classifier: Classifier,
    partial_result: PartialResult,
    sink: EventSink,
    driven: EventsDelivered,
    format: Format,
    began: Instant,
}

impl EmergencyReport {
    /// Writes the verdict, emits the last event and prints the summary.
    async fn publish(self, first: String, second: String) {
        let failure = Failure::new(Blame::Interrupted, format!("interrupted by {first}"))
            .because(format!("and again by {second}: ended at once"));
        let elapsed_ms = support::text::millis(self.began.elapsed());
        let report = match self.partial_result.ended(failure.clone()) {
            Some(ended) => judge::judge(&ended, &self.header.run, elapsed_ms),
            None => {
                let error = failure.into();
                let dir = self.record.path().as_str();
                judge::before_plan(&self.header, &error, dir, &self.classifier, elapsed_ms)
            }
        };
        let written = report.clone();
        // An existing verdict is not overwritten. Errors are ignored because the process is about to exit.
        let verdict = self.record.write_verdict(true, move |records_lost| RunReport { records_lost, ..written });
        let last_output = async {
            self.sink.emit(report.finished());
            self.driven.await;
            if self.format != Format::Json {
                print_from_thread(summary(&report)).await;
            }
        };
        let _ = tokio::join!(verdict, last_output);
        let _ = self.record.flush().await;
    }
}

#[cfg(test)]
mod tests {
    use lab::Alarm;

    use super::*;

    #[test]
    fn an_interrupted_freeze_is_not_blamed_on_the_environment() {
        let (bell, guard) = alarm::alarm();
        assert_eq!(not_frozen(&guard).blame, Blame::Environment);
        bell.ring(Alarm::Interrupted { signal: "SIGINT".to_owned() });
        let error = not_frozen(&guard);
        assert_eq!((error.blame, error.chain), (Blame::Interrupted, vec!["interrupted by SIGINT".to_owned()]));
    }
}
