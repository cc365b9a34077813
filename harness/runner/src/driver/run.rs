//! Takes a run from its request to its report: get what it tests → create the records → plan → lab → report.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use images::recipe::Recipe;
use images::{K3sBinary, Store};
use k3s::airgap::AirgapImages;
use lab::{Guard, LabDirs};
use model::plan::{Inputs, Plan, PlanError, plan};
use record::RunHeader;
use record::blocking::{blocking, run_cancellable};
use record::error::CommandError;
use record::event::EventKind;
use record::exit::Blame;
use record::failure::Failure;
use record::run_result::RunReport;
use tokio::task::JoinHandle;
use verdict::Classifier;

use super::judge::{self, LiveFindings, report_of_error};
use super::keep::{self, ForegroundLink};
use super::lab_run::{self, Artifacts, Ended, PlannedLab};
use super::recorded_run::RecordedRun;
use super::session::{self, Session};
use super::{Keep, RunRequest, Runner, StepRange, quarantine, remove_folders, telemetry};
use crate::formation::image::{RecipeFiles, paths, store_folder};
use crate::formation::preflight::{has_apt, install_hint};
use crate::k3s_binary::{K3sRequest, ResolvedK3s, TestedK3s};
use crate::output::on_thread;
use crate::own_disks::OwnDisks;
use crate::signals::Signals;
use crate::{Finished, origin};

/// Time allowed for showing the result after a signal.
const SUMMARY_TIMEOUT: Duration = Duration::from_millis(200);

impl Runner {
    /// Runs a scenario. If its lab is kept, this returns when the lab has ended. `is_stopped` returns whether a signal
    /// arrived before the run installed its own handlers.
    ///
    /// # Errors
    /// Fails if the run ends before it has a plan, or its lab cannot be kept as requested. All other failures are in
    /// the report.
    pub fn run(&self, mut request: RunRequest, is_stopped: impl FnOnce() -> bool) -> Result<RunReport, CommandError> {
        // First of all, so that every thread and process of the run inherits it.
        limit_cores(&request.loaded.scenario)?;
        let RunRequest { loaded, steps, k3s: source, downloads: options, warnings, .. } = &mut request;
        let (before_k3s, architectures) = (loaded.scenario.steps_before_cluster(), loaded.scenario.k3s_architectures());
        let is_selected = |step| steps.includes(step, before_k3s);
        let _leases = self.provide_for_steps(&mut loaded.scenario, &architectures, is_selected, options)?;
        let wanted = K3sRequest { source, airgap_images: &loaded.scenario.airgap_images, options };
        let ResolvedK3s { binary: k3s, signals, runtime } =
            wanted.resolve_for_run(architectures, loaded.scenario.may_lack_images, &self.folders, &self.output)?;
        if is_stopped() {
            return Err(CommandError::plain(Blame::Interrupted, "interrupted before the run started"));
        }
        if let Some(why) = &k3s.images_lacking {
            loaded.scenario.airgap_images = AirgapImages::None;
            warnings.push(format!("k3s's own pods will not be verified: {why}"));
        }
        let k3s = if loaded.scenario.has_installer() { k3s.for_installer() } else { k3s };
        let recipes = self.prepare_recipes(&mut request, &k3s)?;
        let ended = runtime.block_on(self.run_with(request, k3s, recipes, signals));
        // Do not wait for a thread that hangs in a write.
        runtime.shutdown_background();
        ended
    }

    /// Decides which k3s goes into each recipe's image, and returns where the files of these images will be.
    fn prepare_recipes(&self, request: &mut RunRequest, k3s: &TestedK3s) -> Result<RecipeFiles, CommandError> {
        let RunRequest { loaded, recipe, other_recipes, .. } = request;
        let prepare = |recipe: &mut Recipe, is_for_cluster: bool| {
            match k3s.binaries.get(&recipe.arch).filter(|_| is_for_cluster) {
                binary if loaded.scenario.has_installer() => {
                    recipe.leave_k3s_to_installer(binary.is_some_and(|binary| !binary.real));
                }
                Some(_) => {}
                None => drop(recipe.binaries.remove("k3s")),
            }
            let binary = k3s.binary_for(recipe).map(K3sBinary::guest_binary);
            Store::files_of(&store_folder(&self.folders), recipe, binary.as_slice())
                .map_err(|error| CommandError::new(Blame::Configuration, "failed to read the recipe", &error))
        };
        let members = loaded.scenario.nodes.iter().filter(|node| node.role.in_cluster());
        let of_members: Vec<String> = members.filter_map(|node| loaded.scenario.other_image_of(node)).collect();
        let main = recipe.as_mut().map(|recipe| prepare(recipe, true)).transpose()?;
        let others = other_recipes.iter_mut();
        let others = others.map(|(name, recipe)| Ok((name.clone(), prepare(recipe, of_members.contains(name))?)));
        Ok(RecipeFiles { main, others: others.collect::<Result<_, CommandError>>()? })
    }

    async fn run_with(
        &self,
        mut request: RunRequest,
        k3s: TestedK3s,
        recipes: RecipeFiles,
        mut signals: Signals,
    ) -> Result<RunReport, CommandError> {
        let session = Session::open(self)?;

        // What the run tests. Until its records exist, a signal simply ends it.
        let disks = signals.unless_interrupted(self.own_disks(&request)).await??;
        let artifacts = Artifacts { k3s, recipes, disks };
        let header = signals.unless_interrupted(header(&request, &artifacts)).await?;
        if let Some(attempt) = &request.attempt {
            origin::pass_attempt_to_guests(&mut request.loaded.scenario, attempt, request.warm);
        }

        // The records. From here on, an interrupted run gets a verdict.
        let (run, dirs) = RecordedRun::begin(session, header, &mut signals).await?;
        let (classifier, live) = (Classifier::new(&request.catalogue), Arc::new(OnceLock::new()));
        let listener = run.session.handle_signals(signals, {
            let (run, classifier, live) = (run.clone(), classifier.clone(), Arc::clone(&live));
            move |first, second| async move { report_abort(&run, &classifier, live.get(), [first, second]).await }
        });
        // If the lab may be kept, this process is already the one that owns it.
        let foreground = request.keep.needs_owner().then(|| ForegroundLink::take(&run.session)).transpose()?;
        let nodes = request.loaded.scenario.nodes.iter().map(|node| node.name.clone());
        run.announce(request.loaded.profile.name.clone(), nodes.collect());

        // The plan.
        let planned = tokio::select! {
            biased;
            plan = measure_and_plan(&run.session, &request, &artifacts, &dirs) => plan,
            alarm = run.session.guard.wait_for_alarm() => Err(alarm.to_failure().into()),
        };
        let plan = match planned {
            Ok(plan) => plan,
            Err(error) => return Err(close_without_plan(&run, error, dirs, &classifier, listener).await),
        };

        // The lab, up to the verdict. It takes the artifacts, so that a kept lab does not keep a release in the cache.
        let ended = lab_run::run(&run, &request, PlannedLab { plan, dirs, artifacts }, classifier, &live).await;

        // The report.
        close(&run, &request, ended, listener, foreground).await
    }

    /// Unpacks the disk images of the user's own, on another thread: their disk may stall.
    async fn own_disks(&self, request: &RunRequest) -> Result<OwnDisks, CommandError> {
        let (scenario, store, output) =
            (request.loaded.scenario.clone(), store_folder(&self.folders), Arc::clone(&self.output));
        run_cancellable(move || async move {
            OwnDisks::resolve(&scenario, &store, &|what| output.disk_progress(what)).await
        })
        .await
    }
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

/// Describes what the run tests.
async fn header(request: &RunRequest, Artifacts { k3s, disks, .. }: &Artifacts) -> RunHeader {
    let (loaded, recipe, binary, disks) =
        (request.loaded.clone(), request.recipe.clone(), k3s.clone(), disks.facts.clone());
    // This reads the steps' files, possibly from a slow disk.
    let mut tested = blocking(move || origin::tested(&loaded, recipe.as_ref(), &binary, &disks)).await;
    if !request.other_recipes.is_empty() {
        let others = serde_json::to_vec(&request.other_recipes).unwrap_or_default();
        tested.digest = origin::digest(&[tested.digest.as_bytes(), &others]);
    }
    let StepRange { from, until } = request.steps;
    if from.is_some() || until.is_some() {
        // A subset of the steps is a different test: its result says nothing about the full scenario.
        tested.digest = origin::digest(&[tested.digest.as_bytes(), format!("{from:?} {until:?}").as_bytes()]);
        tested = tested.only_steps(from, until);
    }
    let (options, attempt) = (request.options.clone(), request.attempt.clone());
    RunHeader { tested, options, attempt, ..session::header(&request.loaded.scenario.name, &k3s.label) }
}

/// How fast guests are on this host.
struct MeasuredSpeeds {
    calibration: kvm::Calibration,
    /// That of the guests of a second architecture.
    second_calibration: Option<kvm::Calibration>,
    /// Why the acceleration was chosen.
    reason: String,
}

/// Chooses the acceleration, and measures guests with it.
async fn measure(session: &Session, request: &RunRequest) -> Result<MeasuredSpeeds, CommandError> {
    let scenario = &request.loaded.scenario;
    let (arch, supervisor) = (scenario.main_arch(), &session.supervisor);
    let accel = kvm::resolve(request.accel, arch).await.map_err(|error| {
        CommandError::new(Blame::Environment, format!("cannot use --accel {}", request.accel), &error)
            .hint("use --accel auto to fall back to emulation (TCG)")
    })?;
    let (kvm::AccelReport { accel, reason, .. }, calibration) = kvm::measure(accel, arch, supervisor).await;
    let usable = |measured: Result<kvm::Calibration, kvm::Error>, arch| match measured {
        Ok(speed) => Ok(speed.unless_given(request.slowdown)),
        Err(error) => Err(calibration_error(&error, arch, "try --accel tcg to emulate the guests")),
    };
    let mut speed = MeasuredSpeeds { calibration: usable(calibration, arch)?, second_calibration: None, reason };
    if let Some(second) = scenario.second_arch() {
        speed.second_calibration = Some(usable(kvm::calibrate(second, kvm::Accel::Tcg, supervisor).await, second)?);
        speed.reason =
            format!("{second} guests are emulated on this host; {arch} guests use {accel}: {}", speed.reason);
    }
    Ok(speed)
}

/// Measures the host, and plans the run for it.
async fn measure_and_plan(
    session: &Session,
    request: &RunRequest,
    Artifacts { k3s, recipes, disks }: &Artifacts,
    dirs: &LabDirs,
) -> Result<Plan, CommandError> {
    let scenario = &request.loaded.scenario;
    let MeasuredSpeeds { calibration, second_calibration, reason } = measure(session, request).await?;
    let inputs = Inputs {
        lab: dirs.id().to_owned(),
        warm: request.warm,
        k3s: k3s.label.clone(),
        properties: k3s.properties,
        host: kvm::host_facts(),
        calibration,
        second_calibration,
        paths: paths(dirs.disks(), dirs.sockets(), recipes.clone(), &disks.disks),
        disks: disks.facts.clone(),
    };
    let mut plan = plan(scenario, &request.loaded.profile, &inputs)
        .and_then(|plan| plan.only_steps(request.steps.from, request.steps.until, scenario))
        .map_err(|error| planning_error(&error))?
        .wait_for_host(request.wait_for_host);
    if let Some(why) = plan.why_not_freezable().filter(|_| request.keep.may_freeze()) {
        let refused = CommandError::plain(Blame::Configuration, format!("cannot freeze this lab: {why}"));
        return Err(refused.hint("keep it running with --keep, or use another `bus`"));
    }
    plan.warnings.extend(request.warnings.iter().cloned());
    session.sink.emit(EventKind::HostMeasured {
        accel: plan.host.accel.to_string(),
        reason,
        slowdown: plan.host.slowdown,
        cores: plan.host.cores,
        vcpus: plan.nodes.iter().map(|node| node.vcpus).sum(),
    });
    Ok(plan)
}

/// `without_kvm` is the hint if KVM does not work.
pub(super) fn calibration_error(error: &kvm::Error, arch: kvm::Arch, without_kvm: &str) -> CommandError {
    let hint = match error {
        kvm::Error::Calibration { accel: kvm::Accel::Kvm, .. } => Some(without_kvm.to_owned()),
        kvm::Error::ProgramNotFound { .. } => {
            Some(install_hint(&format!("{} qemu-utils vde2 mmdebstrap", arch.spec().qemu_package), has_apt()))
        }
        _ => error.remedy().map(str::to_owned),
    };
    let failed = CommandError::new(Blame::Environment, "failed to measure guest speed", error);
    CommandError { hint: hint.or_else(|| failed.hint.clone()), ..failed }
}

/// The scenario is to blame, unless the socket folder's path is the cause.
fn planning_error(error: &PlanError) -> CommandError {
    let failed = |blame| CommandError::new(blame, "failed to plan the run", error);
    if error.is_socket_folder_error() {
        return failed(Blame::Environment).hint("set XDG_RUNTIME_DIR to a shorter path without spaces or brackets");
    }
    failed(Blame::Configuration)
}

/// Writes the verdict and shows the result. If the lab is kept, holds it until it is stopped or expires.
async fn close(
    run: &RecordedRun,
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
    let (runner, finished) = (&run.session.runner, Finished { report: report.clone(), save_error, frozen_as });
    let output = Arc::clone(&runner.output);
    let show = move || output.on_run_finished(&finished);
    let show_and_hold = async {
        if let Some((lab, foreground)) = kept_lab.zip(foreground) {
            let held = keep::hold(lab, foreground, request.keep_for, signals, (show, report.exit_code)).await;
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
    tokio::join!(show_and_hold, telemetry::send(run.record.path(), runner.redactor)).0.map(|()| report)
}

/// Records the error of a run that has no plan, and returns it. The quarantine does not apply: nothing was tested.
async fn close_without_plan(
    run: &RecordedRun,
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
async fn report_abort(run: &RecordedRun, classifier: &Classifier, live: Option<&LiveFindings>, signals: [String; 2]) {
    let [first, second] = signals;
    let failure = Failure::new(Blame::Interrupted, format!("interrupted by {first}"))
        .because(format!("aborted by a second signal ({second})"));
    let (run_dir, elapsed_ms) = (run.record.path().as_str(), run.elapsed_ms());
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
