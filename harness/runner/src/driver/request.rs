//! What a run is asked to do, and the checks that are made before anything starts.

use std::collections::BTreeSet;
use std::time::Duration;

use images::download::Options;
use images::recipe::Recipe;
use images::registry::RegistryMirror;
use images::release_cache::Lease;
use k3s::K3sSource;
use kvm::{AccelChoice, Arch};
use model::config::Quarantine;
use model::scenario::steps::{Action, K3sStep};
use model::scenario::{Loaded, Scenario, Step, WarmStart};
use record::error::CommandError;
use record::exit::Blame;
use record::origin::Attempt;
use record::recording::StateChoice;
use verdict::Catalogue;

use super::Runner;
use crate::k3s_binary::{K3sRequest, ResolvedK3s, failed_to_get};
use crate::origin::variable;
use crate::steps;

/// One run of a scenario.
pub struct RunRequest {
    /// The scenario and its profile, with the user's options applied.
    pub loaded: Loaded,
    /// Warnings to show with those of the plan.
    pub warnings: Vec<String>,
    pub steps: StepRange,
    pub k3s: K3sSource,
    pub downloads: Options,
    /// `None` if all nodes boot a disk image of the user's own.
    pub recipe: Option<Recipe>,
    /// The recipes of the other images, by [`Scenario::other_image_of`].
    pub other_recipes: std::collections::BTreeMap<String, Recipe>,
    /// The user's own mirrors of container registries.
    pub mirrors: Vec<RegistryMirror>,
    /// The private addresses that nodes with the internet may reach.
    pub allowed: Vec<lab::uplink::AllowedRange>,
    pub accel: AccelChoice,
    /// The slowdown of guests that the user has given, in place of the measured one.
    pub slowdown: Option<f64>,
    /// The frozen state that the run may resume from. If there is none, the run freezes its own VMs for later runs.
    pub warm: WarmStart,
    /// How long to wait for other labs to free capacity.
    pub wait_for_host: Duration,
    pub keep: Keep,
    pub keep_for: Duration,
    pub catalogue: Catalogue,
    /// Known failures, which do not affect the exit code.
    pub quarantine: Vec<Quarantine>,
    pub attempt: Option<Attempt>,
    /// The client whose steps follow those of the scenario.
    pub client: Option<super::ClientRun>,
    /// The command-line options that repeat this run, for its reports.
    pub options: Vec<String>,
}

impl RunRequest {
    pub(super) fn state(&self) -> Option<&StateChoice> {
        self.attempt.as_ref()?.state.as_ref()
    }

    pub(super) fn only_records(&self) -> bool {
        matches!(self.state(), Some(StateChoice::Record { .. }))
    }

    /// Requires that a run with `any` for a moment, and only such a run, has been told what to do there.
    pub(super) fn check_state(&self) -> Result<(), CommandError> {
        let scenario = &self.loaded.scenario;
        let has_any = scenario.has_any_moment(|step| self.steps.includes(step, scenario.steps_before_cluster()));
        let refused = |message: String, hint: &str| Err(CommandError::plain(Blame::Configuration, message).hint(hint));
        match (has_any, self.state()) {
            (true, None) => refused(
                "a power cut at `any` moment takes one run for each state".to_owned(),
                "use `harness detect` with this scenario",
            ),
            (false, Some(_)) => {
                refused(format!("{} is set, but no moment of this run is `any`", variable::STATE), "unset the variable")
            }
            _ => Ok(()),
        }
    }
}

/// The steps to run, numbered from 1. Those before k3s starts always run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StepRange {
    pub from: Option<usize>,
    pub until: Option<usize>,
}

impl StepRange {
    /// Whether step `number` runs, if the first `before_k3s` steps come before k3s starts.
    #[must_use]
    pub fn includes(self, number: usize, before_k3s: usize) -> bool {
        number <= before_k3s || (self.from.unwrap_or(1)..=self.until.unwrap_or(usize::MAX)).contains(&number)
    }
}

/// What becomes of a lab when its run is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LabFate {
    Gone,
    /// The lab keeps running for a while.
    Kept,
    /// The lab is frozen, and then torn down.
    Frozen,
}

/// Decides a lab's fate by the outcome of its run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Keep {
    Always(LabFate),
    OnFailure(LabFate),
    /// Frozen under this name if the run passed. A failure to freeze it is an error.
    FrozenAs(String),
}

impl Keep {
    /// The lab of an interrupted run is never kept.
    pub(super) fn lab_fate(&self, passed: bool, interrupted: bool) -> LabFate {
        match self {
            _ if interrupted => LabFate::Gone,
            Self::Always(fate) => *fate,
            Self::OnFailure(fate) if !passed => *fate,
            Self::FrozenAs(_) if passed => LabFate::Frozen,
            Self::OnFailure(_) | Self::FrozenAs(_) => LabFate::Gone,
        }
    }

    /// Whether the lab may be frozen at the end of its run.
    pub(super) fn may_freeze(&self) -> bool {
        [true, false].into_iter().any(|passed| self.lab_fate(passed, false) == LabFate::Frozen)
    }

    /// Whether the lab may outlive its run, and so needs an owner process.
    #[must_use]
    pub fn needs_owner(&self) -> bool {
        matches!(self, Self::Always(LabFate::Kept) | Self::OnFailure(LabFate::Kept))
    }
}

/// Rejects a scenario whose selected steps need an unset environment variable.
pub fn check_variables(scenario: &Scenario, is_wanted: impl Fn(usize) -> bool) -> Result<(), CommandError> {
    steps::check_variables(scenario, is_wanted, |name| std::env::var_os(name).is_some())
        .map_err(|name| CommandError::plain(Blame::Configuration, format!("a step needs ${name}, which is not set")))
}

/// Rejects steps that need a missing file, unless an earlier selected step may write it. All other missing files were
/// detected when the scenario was read.
fn check_files(scenario: &Scenario, is_wanted: impl Fn(usize) -> bool) -> Result<(), CommandError> {
    let steps = scenario.numbered_steps().filter(|(number, _)| is_wanted(*number));
    let all = steps.flat_map(|(_, step)| step.with_inner());
    let mut missing = all.take_while(|step| !step.action.may_write_files()).flat_map(Step::missing_files);
    missing.next().map_or(Ok(()), |file| {
        let message =
            format!("a step needs {file}, which does not exist, and the steps that could create it are skipped");
        Err(CommandError::plain(Blame::Configuration, message))
    })
}

impl Runner {
    /// Checks the files that the selected steps need, and the k3s versions that they upgrade to. Fetches
    /// those releases for `architectures`, with their images if the nodes use the images of the release under test. Anything unavailable is
    /// thus detected before the run starts. The returned leases keep these releases in the cache.
    pub(super) fn provide_for_steps(
        &self,
        scenario: &mut Scenario,
        architectures: &BTreeSet<Arch>,
        is_wanted: impl Fn(usize) -> bool,
        options: &Options,
    ) -> Result<Vec<Lease>, CommandError> {
        check_files(scenario, &is_wanted)?;
        let all = scenario.numbered_steps();
        steps::check_kubectl(all.filter(|(number, _)| is_wanted(*number)).map(|(_, step)| step))?;
        let (mut leases, of_nodes) = (Vec::new(), scenario.airgap_images.clone());
        let may_lack_images = scenario.may_lack_images;
        let first = scenario.steps_before_cluster() + 1;
        let steps = (first..).zip(&mut scenario.steps).filter(|(number, _)| is_wanted(*number));
        for action in steps.flat_map(|(_, step)| step.actions_mut()) {
            let Action::K3s(K3sStep { to: Some(source), fetched, .. }) = action else { continue };
            for &arch in architectures {
                images::k3s::check(source, arch).map_err(|error| failed_to_get(source, &error))?;
                if let K3sSource::File(path) = source {
                    fetched.insert(arch, (arch.path(path), Vec::new()));
                    continue;
                }
                let wanted = K3sRequest { source, airgap_images: &of_nodes.for_upgrade(source), options };
                let ResolvedK3s { binary: found, runtime, .. } =
                    wanted.resolve_for_run([arch].into(), may_lack_images, &self.folders, &self.output)?;
                runtime.shutdown_background();
                for binary in found.binaries.into_values() {
                    let in_place = |tarball| images::airgap::in_place(&of_nodes, arch, tarball);
                    fetched.insert(arch, (binary.path, binary.airgap_images.into_iter().map(in_place).collect()));
                    leases.extend(binary.leases);
                }
            }
        }
        Ok(leases)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeping_depends_on_the_outcome_and_never_follows_an_interruption() {
        use LabFate::{Frozen, Gone, Kept};
        for (keep, if_passed_or_not, needs_owner) in [
            (Keep::Always(Gone), [Gone, Gone], false),
            (Keep::Always(Kept), [Kept, Kept], true),
            (Keep::OnFailure(Kept), [Gone, Kept], true),
            (Keep::OnFailure(Frozen), [Gone, Frozen], false),
            (Keep::FrozenAs("formed".to_owned()), [Frozen, Gone], false),
        ] {
            assert_eq!([true, false].map(|passed| keep.lab_fate(passed, false)), if_passed_or_not, "{keep:?}");
            assert_eq!([true, false].map(|passed| keep.lab_fate(passed, true)), [Gone; 2], "{keep:?}");
            assert_eq!(keep.needs_owner(), needs_owner, "{keep:?}");
        }
    }

    #[test]
    fn file_written_only_by_a_skipped_step_must_exist() {
        let dir = tempfile::tempdir().unwrap();
        let folder = camino::Utf8Path::from_path(dir.path()).unwrap();
        let text = "name: mine\ndescription: d\nprofile: simple\nnodes: [{name: server-1, role: server}]\n\
                    steps: [{host: make}, {apply: made.yaml}, {run: hostname}]\n";
        std::fs::write(folder.join("mine.yaml"), text).unwrap();
        let scenario = model::scenario::load(folder.join("mine.yaml").as_str(), folder).unwrap().scenario;
        let is_refused = |from: usize| check_files(&scenario, |number| number >= from).is_err();
        assert_eq!([1, 2, 3].map(is_refused), [false, true, false]);
        std::fs::write(folder.join("made.yaml"), "").unwrap();
        assert!(!is_refused(2));
    }
}
