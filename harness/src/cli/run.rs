//! `harness run`: checks what was asked for, and takes the run through its stages.

use std::time::Duration;

use ::k3s::K3sSource;
use images::download::Options;
use images::recipe::Recipe;
use images::release_cache::Lease;
use images::{ImageFiles, K3sBinary, Store};
use kvm::Supervisor;
use lab::LabDirs;
use model::config::Quarantine;
use model::plan::{Inputs, Paths, Plan, PlanError, plan};
use model::scenario::steps::{Action, K3sStep};
use model::scenario::{Expect, Loaded, Scenario, Step, WarmStart, load};
use record::Folders;
use record::blocking::blocking;
use record::error::CommandError;
use record::event::{EventKind, EventSink};
use record::exit::Blame;
use record::origin::Attempt;
use record::run_result::RunReport;
use verdict::Catalogue;

use crate::cli::common::live_run::LiveRun;
use crate::cli::common::run_options::{HostWait, Subject};
use crate::cli::common::run_setup::{RunSetup, RunSubject};
use crate::cli::common::signals::Signals;
use crate::cli::detect::AttemptOptions;
use crate::cli::detect::shard::{self, Part};
use crate::cli::diagnose::load_catalogue;
use crate::cli::k3s::K3sRequest;
use crate::cli::keep::{self, Keep, KeptAs};
use crate::cli::rerun::{self, Reruns};
use crate::cli::{Global, base, k3s, quarantine, usage};
use crate::reporter::Format;
use runner::formation::image::store_folder;
use runner::formation::preflight::{has_apt, install_hint};
use runner::origin;
use runner::steps;

/// `harness run`
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
    harness run bonding-vlans --k3s file:./k3s
    harness run smoke --k3s standin --format plain
    harness run bonding-vlans --keep-on-failure --keep-for 1h
    harness run bonding-vlans --keep-on-failure=frozen
    harness run ./mine.yaml --until-step 3 --keep
    harness run ./mine.yaml --from-step 4 --warm
    harness run bonding-vlans --reruns 2 --flaky-result pass
    harness run ./mine.yaml --accel kvm --format json > events.ndjson")]
pub(super) struct Args {
    /// A scenario's name, or the path of its file
    #[arg(required_unless_present = "campaign", default_value = "", hide_default_value = true)]
    scenario: String,
    #[command(flatten)]
    part: Part,
    #[command(flatten)]
    pub(super) subject: Subject,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(super) format: Format,
    #[command(flatten)]
    pub(super) host_wait: HostWait,
    /// Skip the scenario's steps before this one, except for those before k3s starts
    #[arg(long, value_name = "NUMBER")]
    from_step: Option<usize>,
    /// Skip the scenario's steps after this one, except for those before k3s starts
    #[arg(long, value_name = "NUMBER")]
    until_step: Option<usize>,
    /// Keep the lab for inspection when the run is over, except after Ctrl-C: see `harness ps`, `shell`, `exec`,
    /// `logs`, `stop`
    #[arg(long, value_enum, value_name = "HOW", num_args = 0..=1, require_equals = true, default_missing_value = "running", conflicts_with = "keep_on_failure")]
    keep: Option<KeptAs>,
    /// Keep the lab if the run fails, except after Ctrl-C
    #[arg(long, value_enum, value_name = "HOW", num_args = 0..=1, require_equals = true, default_missing_value = "running")]
    keep_on_failure: Option<KeptAs>,
    /// How long a lab is kept before it is taken down: 30m, 2h, 90s
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = super::duration)]
    pub(super) keep_for: Duration,
    #[command(flatten)]
    pub(super) reruns: Reruns,
    /// The name under which `harness freeze` freezes the lab, if it has started this run.
    #[arg(skip)]
    pub(super) frozen_as: Option<String>,
    /// Known, non-blocking failures of the scenario, from `harness.yaml`.
    #[arg(skip)]
    pub(super) quarantine: Vec<Quarantine>,
    /// The failure modes that the run is judged by: the harness's, and the project's own.
    #[arg(skip)]
    pub(super) catalogue: Option<Catalogue>,
}

impl Args {
    /// Where releases are fetched from.
    pub(super) fn base_url(&self) -> Option<&str> {
        self.subject.base_url()
    }

    /// The frozen state that the run may resume from.
    pub(super) fn warm(&self) -> WarmStart {
        self.subject.warm()
    }

    /// Whether step `number` runs. The first `before_k3s` steps come before k3s starts, and always run.
    fn carries_out(&self, number: usize, before_k3s: usize) -> bool {
        let (from, until) = (self.from_step.unwrap_or(1), self.until_step.unwrap_or(usize::MAX));
        number <= before_k3s || (from..=until).contains(&number)
    }

    /// Whether the local files for k3s, its images and every upgrade target are readable and suitable for guests. If
    /// not, a retry cannot help.
    pub(super) fn has_k3s(&self) -> bool {
        let Ok(mut loaded) = load(&self.scenario, &base()) else { return false };
        let Ok((source, _)) = self.subject.apply_to(&mut loaded) else { return false };
        let scenario = &mut loaded.scenario;
        let before_k3s = scenario.before_k3s.len();
        let mut numbers = before_k3s + 1..;
        scenario.steps.retain(|_| numbers.next().is_some_and(|number| self.carries_out(number, before_k3s)));
        let mut each_k3s = std::iter::once(&source).chain(scenario.upgrades());
        each_k3s.all(|k3s| images::k3s::check(k3s).is_ok()) && images::airgap::check(&scenario.airgap_images).is_ok()
    }

    /// For a run that forms the cluster of a scenario, and freezes it under a name.
    pub(super) fn freezing(
        scenario: String,
        subject: Subject,
        host_wait: HostWait,
        format: Format,
        name: String,
    ) -> Self {
        Self {
            scenario,
            part: Part::default(),
            subject,
            format,
            host_wait,
            from_step: None,
            until_step: None,
            keep: None,
            keep_on_failure: None,
            keep_for: Duration::ZERO,
            reruns: Reruns::default(),
            frozen_as: Some(name),
            quarantine: Vec::new(),
            catalogue: None,
        }
    }

    pub(super) fn keep(&self) -> Keep {
        if self.frozen_as.is_some() {
            return Keep::FrozenIfPassed;
        }
        match (self.keep, self.keep_on_failure) {
            (Some(kept_as), _) => Keep::Always(kept_as),
            (None, Some(kept_as)) => Keep::OnFailure(kept_as),
            (None, None) => Keep::Never,
        }
    }
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    if args.keep().needs_owner() && !keep::is_owner() {
        return keep::relay();
    }
    if args.part.is_wanted() {
        let how = AttemptOptions { subject: &args.subject, parallel: 1, json: args.format == Format::Json };
        return shard::run(global, &args.part, &how);
    }
    if args.reruns.wanted() {
        return rerun::run(global, &args);
    }
    let attempt = origin::attempt(&origin::variables);
    let is_of_campaign = attempt.as_ref().is_some_and(|attempt| !attempt.campaign.is_empty());
    match once(global, args.clone(), attempt, || false) {
        // `harness detect` retries an attempt after an environment failure, but stops at once on a configuration error.
        Err(error) if is_of_campaign && error.blame == Blame::Environment && !args.has_k3s() => {
            Err(CommandError { blame: Blame::Configuration, ..error })
        }
        ended => ended.map(|report| report.exit_code),
    }
}

/// Executes one run, from reading its scenario to its report. `is_stopped` returns whether a signal arrived before the
/// run installed its own handlers.
pub(super) fn once(
    global: &Global,
    mut args: Args,
    attempt: Option<Attempt>,
    is_stopped: impl FnOnce() -> bool,
) -> Result<RunReport, CommandError> {
    // Validate the entire request before anything is created or started.
    let mut loaded = load(&args.scenario, &base()).map_err(|error| usage("reading the scenario", &error))?;
    if args.frozen_as.is_some() {
        // Forming the cluster needs the steps before k3s starts. The scenario's expectations about the other steps are
        // irrelevant, and no quarantine applies.
        args.until_step = Some(loaded.scenario.before_k3s.len());
        loaded.scenario.expect = Expect::default();
    } else {
        args.quarantine = quarantine::in_force(&loaded.scenario.name)?;
    }
    args.catalogue = Some(load_catalogue(None)?);
    let (source, warnings) = args.subject.apply_to(&mut loaded)?;
    let recipe = args.subject.recipe(&loaded)?;
    let folders = global.folders()?;
    let before_k3s = loaded.scenario.before_k3s.len();
    let is_carried_out = |number: usize| args.carries_out(number, before_k3s);
    let _leases = provide_for_steps(&mut loaded.scenario, is_carried_out, &folders, &args.subject.options())?;
    let (airgap_images, options) = (&loaded.scenario.airgap_images, &args.subject.options());
    let k3s::ResolvedK3s { binary, signals, runtime } =
        k3s::resolve(&K3sRequest { source: &source, airgap_images, options }, &folders.cache)?;
    if is_stopped() {
        return Err(CommandError::plain(Blame::Interrupted, "interrupted before anything was started"));
    }
    let image = Store::files_of(&store_folder(&folders), &recipe, &[binary.guest_binary()])
        .map_err(|error| usage("reading the recipe", &error))?;
    let job = Job { loaded, warnings, attempt, recipe, k3s: binary, image, folders };
    let ended = runtime.block_on(in_runtime(args, job, signals));
    // A thread that hangs in a write is not waited for.
    runtime.shutdown_background();
    ended
}

/// Rejects a scenario whose steps need an unset environment variable. Only the selected steps are checked.
pub(super) fn check_variables(scenario: &Scenario, is_wanted: impl Fn(usize) -> bool) -> Result<(), CommandError> {
    steps::check_variables(scenario, is_wanted).map_err(|name| {
        CommandError::plain(Blame::Configuration, format!("a step needs ${name}, which is not set here"))
    })
}

/// Rejects steps that need a missing file, unless an earlier selected step may write it. All other missing files were
/// detected when the scenario was read.
fn check_files(scenario: &Scenario, is_wanted: impl Fn(usize) -> bool) -> Result<(), CommandError> {
    let steps = (1..).zip(scenario.before_k3s.iter().chain(&scenario.steps)).filter(|(number, _)| is_wanted(*number));
    let all = steps.flat_map(|(_, step)| step.with_inner());
    let mut missing = all.take_while(|step| !matches!(step.action, Action::Host(_))).flat_map(Step::missing_files);
    missing.next().map_or(Ok(()), |file| {
        let message = format!("a step needs {file}, which is not there, and the steps that may write it are left out");
        Err(CommandError::plain(Blame::Configuration, message))
    })
}

/// Checks the variables and files that the selected steps need, and the k3s versions that they upgrade to. Fetches
/// those releases, with their images if the nodes use the images of the release under test. Anything unavailable is
/// thus detected before the run starts. The returned leases keep these releases in the cache.
pub(super) fn provide_for_steps(
    scenario: &mut Scenario,
    is_wanted: impl Fn(usize) -> bool,
    folders: &Folders,
    options: &Options,
) -> Result<Vec<Lease>, CommandError> {
    check_variables(scenario, &is_wanted)?;
    check_files(scenario, &is_wanted)?;
    let all = (1..).zip(scenario.before_k3s.iter().chain(&scenario.steps));
    steps::check_kubectl(all.filter(|(number, _)| is_wanted(*number)).map(|(_, step)| step))?;
    let (mut leases, of_nodes) = (Vec::new(), scenario.airgap_images.clone());
    let first = scenario.before_k3s.len() + 1;
    let steps = (first..).zip(&mut scenario.steps).filter(|(number, _)| is_wanted(*number));
    for action in steps.flat_map(|(_, step)| step.actions_mut()) {
        let Action::K3s(K3sStep { to: Some(source), images, .. }) = action else { continue };
        images::k3s::check(source)
            .map_err(|error| k3s::command_error(&format!("getting k3s from {source}"), &error))?;
        if !matches!(source, K3sSource::File(_)) {
            let wanted = K3sRequest { source, airgap_images: &of_nodes.for_upgrade(source), options };
            let k3s::ResolvedK3s { binary, runtime, .. } = k3s::resolve(&wanted, &folders.cache)?;
            runtime.shutdown_background();
            *source = K3sSource::File(binary.path);
            *images =
                binary.airgap_images.into_iter().map(|tarball| images::airgap::in_place(&of_nodes, tarball)).collect();
            leases.extend(binary.leases);
        }
    }
    Ok(leases)
}

/// The validated inputs of a run.
pub(super) struct Job {
    pub(super) loaded: Loaded,
    /// Warnings about scenario settings that this k3s may not use.
    warnings: Vec<String>,
    attempt: Option<Attempt>,
    pub(super) recipe: Recipe,
    pub(super) k3s: K3sBinary,
    /// Where the image is, or will be when it is built.
    image: ImageFiles,
    pub(super) folders: Folders,
}

/// Runs the stages of a run, each consuming the result of the previous one: admit → measure → plan → form → judge →
/// close.
async fn in_runtime(args: Args, mut job: Job, mut signals: Signals) -> Result<RunReport, CommandError> {
    let (sink, events) = EventSink::new();
    let supervisor = Supervisor::new()
        .map_err(|error| CommandError::new(Blame::Environment, "preparing to start processes", &error))?;
    let (loaded, recipe, k3s) = (job.loaded.clone(), job.recipe.clone(), job.k3s.clone());
    let mut tested = tokio::select! {
        // This reads the steps' files, possibly from a slow disk.
        tested = blocking(move || origin::tested(&loaded, &recipe, &k3s)) => tested,
        signal = signals.next() => {
            return Err(CommandError::plain(Blame::Interrupted, format!("interrupted by {signal}")));
        }
    };
    if args.from_step.is_some() || args.until_step.is_some() {
        // A subset of the steps is a different test: its result says nothing about the full scenario.
        let steps = format!("{:?} {:?}", args.from_step, args.until_step);
        tested.digest = origin::digest(&[tested.digest.as_bytes(), steps.as_bytes()]);
        tested = tested.only_steps(args.from_step, args.until_step);
    }
    let asked = RunSubject {
        name: job.loaded.scenario.name.clone(),
        k3s: job.k3s.label.clone(),
        tested,
        options: args.subject.argv(),
        attempt: job.attempt.take(),
    };
    if let Some(attempt) = &asked.attempt {
        origin::pass_attempt_to_guests(&mut job.loaded.scenario, attempt, args.warm());
    }
    let run_setup = RunSetup::prepare_unless_stopped(asked, &supervisor, &job.folders, &sink, &mut signals).await?;
    let (live_run, lab) = LiveRun::start(&args, run_setup, supervisor, (sink, events), signals)?;
    live_run.announce(&job);
    let end = match planned(&args, &job, &lab, &live_run).await {
        Ok(plan) => live_run.form(&args, plan, job, lab).await,
        Err(error) => live_run.abort(error, lab).await,
    };
    live_run.close(&args, end).await
}

/// Measures the host and plans the run.
async fn planned(args: &Args, job: &Job, lab: &LabDirs, live_run: &LiveRun) -> Result<Plan, CommandError> {
    let (inputs, reason) = tokio::select! {
        biased;
        measured = measure(args, job, lab, &live_run.supervisor) => measured?,
        alarm = live_run.guard.wait_for_alarm() => {
            let failure = alarm.to_failure();
            return Err(failure.into());
        }
    };
    let mut plan = plan(&job.loaded.scenario, &job.loaded.profile, &inputs)
        .and_then(|plan| plan.only_steps(args.from_step, args.until_step, &job.loaded.scenario))
        .map_err(|error| planning(&error))?
        .wait_for_host(args.host_wait.wait_for_host);
    plan.warnings.extend(job.warnings.iter().cloned());
    live_run.sink.emit(EventKind::HostMeasured {
        accel: plan.host.accel.to_string(),
        reason,
        slowdown: plan.host.slowdown,
        cores: plan.host.cores,
        vcpus: plan.nodes.iter().map(|node| node.vcpus).sum(),
    });
    Ok(plan)
}

/// Converts a planning error. The scenario is to blame, unless the socket folder's path is the cause.
fn planning(error: &PlanError) -> CommandError {
    if error.is_socket_folder_error() {
        return CommandError::new(Blame::Environment, "planning", error)
            .hint("set XDG_RUNTIME_DIR to a shorter path, without white space or brackets");
    }
    usage("planning", error)
}

/// Chooses the acceleration and measures the host.
async fn measure(
    args: &Args,
    job: &Job,
    lab: &LabDirs,
    supervisor: &Supervisor,
) -> Result<(Inputs, String), CommandError> {
    let report = kvm::resolve(args.subject.accel()).await.map_err(|error| {
        CommandError::new(Blame::Environment, format!("using the acceleration {}", args.subject.accel()), &error)
            .hint("--accel auto takes TCG where KVM is not usable")
    })?;
    let (report, calibration) = kvm::measure(report, supervisor).await;
    let calibration = calibration.map_err(|error| {
        let hint = match &error {
            kvm::Error::Calibration { accel: kvm::Accel::Kvm, .. } => {
                Some("--accel tcg emulates the guests".to_owned())
            }
            kvm::Error::ProgramNotFound { .. } => {
                Some(install_hint("qemu-system-x86 qemu-utils vde2 mmdebstrap", has_apt()))
            }
            _ => error.remedy().map(str::to_owned),
        };
        let failed = CommandError::new(Blame::Environment, "measuring how fast guests run here", &error);
        CommandError { hint: hint.or_else(|| failed.hint.clone()), ..failed }
    })?;
    let ImageFiles { root, kernel, initrd } = job.image.clone();
    let paths = Paths { disks: lab.disks().to_owned(), sockets: lab.sockets().to_owned(), root, kernel, initrd };
    let inputs = Inputs {
        lab: lab.id().to_owned(),
        warm: args.subject.warm(),
        k3s: job.k3s.label.clone(),
        properties: job.k3s.properties,
        host: kvm::host_facts(),
        calibration,
        paths,
    };
    Ok((inputs, report.reason))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::{base, check_files, load};
    use crate::cli::{Cli, Command};

    #[test]
    fn file_written_only_by_a_skipped_step_must_exist() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mine.yaml");
        let text = "name: mine\ndescription: d\nprofile: simple\nnodes: [{name: server-1, role: server}]\n\
                    steps: [{host: make}, {apply: made.yaml}, {run: hostname}]\n";
        std::fs::write(&path, text).unwrap();
        let scenario = load(path.to_str().unwrap(), &base()).unwrap().scenario;
        let is_refused = |from: usize| check_files(&scenario, |number| number >= from).is_err();
        assert_eq!([1, 2, 3].map(is_refused), [false, true, false]);
        std::fs::write(dir.path().join("made.yaml"), "").unwrap();
        assert!(!is_refused(2));
    }

    #[test]
    fn a_run_needs_each_k3s_that_it_upgrades_to() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mine.yaml");
        let text = "name: mine\ndescription: d\nprofile: simple\nnodes: [{name: server-1, role: server}]\n\
                    steps: [{run: hostname}, {k3s: upgrade, to: file:k3s}]\n";
        std::fs::write(&path, text).unwrap();
        // Guests cannot run it as k3s.
        std::fs::write(dir.path().join("k3s"), "#!/bin/sh\n").unwrap();
        for (until, has_k3s) in [("--until-step=1", true), ("--until-step=2", false)] {
            let line = ["harness", "run", path.to_str().unwrap(), "--k3s=release:v1.35.0+k3s1", until];
            let Command::Run(args) = Cli::try_parse_from(line).unwrap().command else { panic!("{line:?}") };
            assert_eq!(args.has_k3s(), has_k3s, "{until}");
        }
    }
}
