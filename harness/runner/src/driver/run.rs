//! Takes a run from its request to its report: get what it tests → create the records → plan → lab → report.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lab::{Guard, LabDirs};
use record::error::CommandError;
use record::exit::Blame;
use record::failure::Failure;
use record::run_result::RunReport;
use tokio::task::JoinHandle;
use verdict::Classifier;

use super::inputs::RunInputs;
use super::judge::{self, LiveFindings, report_of_error};
use super::keep::{self, ForegroundLink};
use super::lab_run::{self, Ended, PlannedLab};
use super::open_run::OpenRun;
use super::planning::measure_and_plan;
use super::session::Session;
use super::{Keep, RunRequest, Runner, quarantine, remove_folders, telemetry};
use crate::Finished;
use crate::k3s_binary::{ResolvedK3s, TestedK3s};
use crate::output::on_thread;
use crate::signals::Signals;

/// Time allowed for showing the result after a signal.
const SUMMARY_TIMEOUT: Duration = Duration::from_millis(200);

impl Runner {
    /// Runs a scenario. If its lab is kept, this returns when the lab has ended. `is_stopped` returns whether a signal
    /// arrived before the run installed its own handlers.
    ///
    /// # Errors
    /// Fails if the run ends before it has a plan, or its lab cannot be kept as requested. All other failures are in
    /// the report.
    pub fn run(&self, request: RunRequest, is_stopped: impl FnOnce() -> bool) -> Result<RunReport, CommandError> {
        // First of all, so that every thread and process of the run inherits it.
        limit_cores(&request.loaded.scenario)?;

        // The leases keep the releases to upgrade to in the cache.
        let (request, _leases) = self.fetch_for_steps(request)?;
        let ResolvedK3s { binary: k3s, signals, runtime } = self.fetch_k3s(&request)?;
        if is_stopped() {
            return Err(CommandError::plain(Blame::Interrupted, "interrupted before the run started"));
        }

        let ended = runtime.block_on(self.run_with(request, k3s, signals));
        // Do not wait for a thread that hangs in a write.
        runtime.shutdown_background();
        ended
    }

    async fn run_with(
        &self,
        request: RunRequest,
        k3s: TestedK3s,
        mut signals: Signals,
    ) -> Result<RunReport, CommandError> {
        let session = Session::open(self)?;

        // What the run tests. Until its records exist, a signal simply ends it.
        let inputs = signals.unless_interrupted(self.resolve(request, k3s)).await??;
        let header = signals.unless_interrupted(inputs.header()).await?;

        // The records. From here on, an interrupted run gets a verdict.
        let (run, dirs) = OpenRun::begin(session, header, &mut signals).await?;
        let classifier = Classifier::new(&inputs.request.catalogue);
        let live = Arc::new(OnceLock::new());
        let listener = handle_signals(&run, signals, classifier.clone(), Arc::clone(&live));

        // If the lab may be kept, this process is already the one that owns it.
        let foreground = inputs.request.keep.needs_owner().then(|| ForegroundLink::take(&run.session)).transpose()?;
        let loaded = &inputs.request.loaded;
        let nodes = loaded.scenario.nodes.iter().map(|node| node.name.clone());
        run.announce(loaded.profile.name.clone(), nodes.collect());

        // The plan.
        let planned = tokio::select! {
            biased;
            plan = measure_and_plan(&run.session, &inputs, &dirs) => plan,
            alarm = run.session.guard.wait_for_alarm() => Err(alarm.to_failure().into()),
        };
        let plan = match planned {
            Ok(plan) => plan,
            Err(error) => return Err(close_without_plan(&run, error, dirs, &classifier, listener).await),
        };

        // The lab, up to the verdict. It takes the artifacts, so that a kept lab does not keep a release in the cache.
        let RunInputs { request, formed_by, artifacts } = inputs;
        let lab = PlannedLab { plan, dirs, artifacts, formed_by };
        let ended = lab_run::run(&run, &request, lab, classifier, &live).await;

        // The report.
        close(&run, &request, ended, listener, foreground).await
    }
}

/// Lets a first signal interrupt the run, and a second abort it with what is known by then.
fn handle_signals(
    run: &OpenRun,
    signals: Signals,
    classifier: Classifier,
    live: Arc<OnceLock<LiveFindings>>,
) -> JoinHandle<()> {
    let aborted = run.clone();
    run.session.handle_signals(signals, move |first, second| async move {
        report_abort(&aborted, &classifier, live.get(), [first, second]).await;
    })
}

/// Applies a scenario's `host_cores` to this thread, and to all that it starts from now on.
///
/// # Errors
/// Fails if the kernel refuses.
pub fn limit_cores(scenario: &model::scenario::Scenario) -> Result<(), CommandError> {
    let Some(cores) = scenario.host_cores else { return Ok(()) };
    kvm::host::limit_cores(cores.get().into())
        .map_err(|error| CommandError::new(Blame::Environment, "failed to apply `host_cores`", &error))
}

/// Writes the verdict and shows the result. If the lab is kept, holds it until it is stopped or expires.
async fn close(
    run: &OpenRun,
    request: &RunRequest,
    Ended { report, kept_lab, frozen_as }: Ended,
    listener: JoinHandle<()>,
    foreground: Option<ForegroundLink>,
) -> Result<RunReport, CommandError> {
    // Listen before writing the verdict: a process that sees the verdict may signal this one, and by then the run's own
    // listener is gone.
    let mut signals = Signals::open()?;

    let (report, save_error) = run.finish(quarantine::apply(&request.quarantine, report), || listener.abort()).await;
    let failed_to_freeze = matches!(request.keep, Keep::FrozenAs(_)) && report.passed && frozen_as.is_none();

    let runner = &run.session.runner;
    let finished = Finished { report: report.clone(), save_error, frozen_as };
    let output = Arc::clone(&runner.output);
    let show = move || output.on_run_finished(&finished);
    let show_and_hold = async {
        if let Some((lab, foreground)) = kept_lab.zip(foreground) {
            let held = keep::hold(lab, foreground, request.keep_for, signals, show, report.exit_code).await;
            let _ = run.record.flush().await;
            return held;
        }

        let mut shown = std::pin::pin!(on_thread(show));
        tokio::select! {
            () = &mut shown => {}
            // A terminal that is not blocked accepts the text immediately.
            _ = signals.next() => drop(tokio::time::timeout(SUMMARY_TIMEOUT, shown).await),
        }
        if failed_to_freeze { Err(not_frozen(&run.session.guard)) } else { Ok(()) }
    };

    // Run both concurrently, so that the summary does not wait for the collector.
    let (shown, ()) = tokio::join!(show_and_hold, telemetry::send(run.record.path(), runner.redactor));
    shown.map(|()| report)
}

/// Records the error of a run that has no plan, and returns it. The quarantine does not apply: nothing was tested.
async fn close_without_plan(
    run: &OpenRun,
    error: CommandError,
    dirs: LabDirs,
    classifier: &Classifier,
    listener: JoinHandle<()>,
) -> CommandError {
    run.session.supervisor.shutdown(Duration::from_secs(1)).await;
    let abandoned: Vec<String> = remove_folders(dirs).await.err().into_iter().collect();
    for folder in &abandoned {
        run.session.sink.warn(format!("left behind: {folder}"));
    }

    let report = report_of_error(&run.header, &error, run.record.path().as_str(), classifier, run.elapsed_ms());
    run.finish(RunReport { abandoned, ..report }, || listener.abort()).await;
    telemetry::send(run.record.path(), run.session.runner.redactor).await;
    error
}

/// The error of `harness freeze` if the cluster formed but was not frozen.
fn not_frozen(guard: &Guard) -> CommandError {
    let why = "the cluster formed, but could not be frozen; see the warning above";
    guard.interrupted_failure().map_or_else(|| CommandError::plain(Blame::Environment, why), CommandError::from)
}

/// Reports what is known about a run when a second signal aborts it.
async fn report_abort(run: &OpenRun, classifier: &Classifier, live: Option<&LiveFindings>, signals: [String; 2]) {
    let [first, second] = signals;
    let failure = Failure::new(Blame::Interrupted, format!("interrupted by {first}"))
        .because(format!("aborted by a second signal ({second})"));
    let run_dir = run.record.path().as_str();
    let elapsed_ms = run.elapsed_ms();
    let report = match live {
        Some(live) => judge::judge(&run.header, run_dir, live.ended_by(failure), elapsed_ms),
        None => report_of_error(&run.header, &failure.into(), run_dir, classifier, elapsed_ms),
    };

    let written = report.clone();
    // An existing verdict is not overwritten. Errors are ignored because the process is about to exit.
    let verdict = run.record.write_verdict(true, move |records_lost| RunReport { records_lost, ..written });

    let output = Arc::clone(&run.session.runner.output);
    let last_output = async {
        run.session.sink.emit(report.finished());
        run.delivered.clone().await;
        on_thread(move || output.on_run_finished(&Finished { report, save_error: None, frozen_as: None })).await;
    };

    let _ = tokio::join!(verdict, last_output);
    let _ = run.record.flush().await;
}

#[cfg(test)]
mod tests {
    use lab::{Alarm, alarm};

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
