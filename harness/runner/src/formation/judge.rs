//! Judges a run: turns its failure and its evidence into the report that is written as `verdict.json`.

use lab::load_sampler::HostSummary;
use model::plan::{Phase, Plan};
use model::scenario::{Expect, ExpectedOutcome};
use record::error::CommandError;
use record::exit::Blame;
use record::failure::Failure;
use record::run_result::{PhaseRecord, RunReport, SCHEMA_VERSION};
use record::{RunDir, RunHeader};
use verdict::{Classifier, UnitRestarts, Verdict};

/// What is known of a run when its phases are over.
pub struct EndedRun {
    /// The first thing that went wrong.
    pub failure: Option<Failure>,
    /// `false` if the scenario expects a message with the failure, and neither a journal nor the causes contain it.
    pub expected_message_found: bool,
    /// Processes and files of the lab that could not be removed.
    pub leftovers: Vec<String>,
    /// Folders of the lab whose removal timed out because their disk is unresponsive.
    pub abandoned: Vec<String>,
    /// Restarts of units.
    pub restarts: Vec<UnitRestarts>,
    /// Host measurements taken during the run.
    pub host: HostSummary,
    /// The classifier, which has seen all evidence.
    pub classifier: Classifier,
    /// The phases.
    pub phases: Vec<PhaseRecord>,
    /// The plan.
    pub plan: Plan,
    /// The guest image, if the run got that far.
    pub image: Option<String>,
    /// The container images that the nodes have pulled.
    pub pulled_images: Vec<record::run_result::PulledImage>,
    /// The run folder.
    pub record: RunDir,
    /// Whether the lab is frozen and can be thawed.
    pub is_frozen: bool,
}

/// Judges a run.
#[must_use]
pub fn judge(ended: &EndedRun, run: &str, elapsed_ms: u64) -> RunReport {
    let plan = &ended.plan;
    let failure_expected = plan.expect.outcome == ExpectedOutcome::Failure;
    let context = context(ended);
    let verdict = ended.classifier.conclude(&context);
    let blame = judge_blame(ended, &verdict);
    let passed = blame.is_none();
    RunReport {
        schema_version: SCHEMA_VERSION,
        run: run.to_owned(),
        scenario: plan.scenario.clone(),
        k3s: plan.k3s.clone(),
        caveats: plan.caveats.clone(),
        passed,
        failure_expected,
        exit_code: blame.map_or(0, Blame::exit_code),
        blame,
        quarantined: None,
        failure: ended.failure.clone(),
        verdict,
        context,
        restarts: ended.restarts.clone(),
        leftovers: ended.leftovers.clone(),
        abandoned: ended.abandoned.clone(),
        records_lost: None,
        phases: ended.phases.clone(),
        elapsed_ms,
        image: ended.image.clone(),
        pulled_images: ended.pulled_images.clone(),
        slowdown: Some(plan.host.slowdown),
        run_dir: ended.record.path().to_string(),
    }
}

/// The report of a run that ended before it had a plan.
#[must_use]
pub fn before_plan(
    header: &RunHeader,
    error: &CommandError,
    run_dir: &str,
    classifier: &Classifier,
    elapsed_ms: u64,
) -> RunReport {
    let failure = Failure {
        phase: Some(Phase::Preflight),
        chain: error.chain.clone(),
        hint: error.hint.clone(),
        ..Failure::new(error.blame, "")
    };
    let context = verdict::Context {
        health: health(Some(&failure)),
        phase: failure.phase,
        blame: failure.blame.unless_interrupted(),
        errors: failure.chain.clone(),
        ..verdict::Context::default()
    };
    RunReport {
        schema_version: SCHEMA_VERSION,
        run: header.run.clone(),
        scenario: header.scenario.clone(),
        k3s: header.k3s.clone(),
        caveats: Vec::new(),
        passed: false,
        failure_expected: false,
        exit_code: error.blame.exit_code(),
        blame: Some(error.blame),
        quarantined: None,
        failure: Some(failure),
        verdict: classifier.conclude(&context),
        context,
        restarts: Vec::new(),
        leftovers: Vec::new(),
        abandoned: Vec::new(),
        records_lost: None,
        phases: Vec::new(),
        elapsed_ms,
        image: None,
        pulled_images: Vec::new(),
        slowdown: None,
        run_dir: run_dir.to_owned(),
    }
}

/// Whether a failure came with the message that the scenario expects: in a journal (`was_logged`), or among the failure's causes. If
/// not, that is added to the causes.
pub(super) fn check_expected_message(expected: &Expect, was_logged: bool, failure: &mut Option<Failure>) -> bool {
    let (Some(message), Some(failure)) = (&expected.message, failure) else { return true };
    let is_found = was_logged || failure.chain.iter().any(|cause| cause.contains(message));
    if !is_found && failure.blame != Blame::Interrupted {
        failure.chain.push(format!("the scenario expects the message {message:?}, which was not logged"));
    }
    is_found
}

/// Who is to blame; `None` if the run passed.
fn judge_blame(ended: &EndedRun, verdict: &Verdict) -> Option<Blame> {
    let expected = &ended.plan.expect;
    match &ended.failure {
        Some(failure) if failure.blame == Blame::Interrupted => Some(Blame::Interrupted),
        // A process that outlives the run is the harness's fault, whatever the run's outcome.
        _ if !ended.leftovers.is_empty() => Some(Blame::Harness),
        None if expected.outcome == ExpectedOutcome::Failure => Some(Blame::Product),
        None => None,
        Some(failure) => {
            // The verdict already takes the failure's own blame into account. A step of the scenario knows what it has tested, so
            // its blame stays: the evidence explains its failure, and does not replace it.
            let weighed = verdict.attribution.filter(|_| failure.step.is_none());
            let blame = weighed.unwrap_or(failure.blame);
            let expected_here = expected.outcome == ExpectedOutcome::Failure
                && expected.phase.is_none_or(|phase| failure.phase == Some(phase))
                && ended.expected_message_found
                // A switch that dies or a starved host is never what a scenario expects.
                && matches!(blame, Blame::Product | Blame::Configuration);
            (!expected_here).then_some(blame)
        }
    }
}

/// The health of what was tested, judged by how the run ended.
pub fn health(failure: Option<&Failure>) -> verdict::Health {
    match failure {
        None => verdict::Health::Passed,
        Some(failure) if failure.blame == Blame::Interrupted => verdict::Health::Interrupted,
        Some(_) => verdict::Health::Failed,
    }
}

fn context(ended: &EndedRun) -> verdict::Context {
    let plan = &ended.plan;
    let failure = ended.failure.as_ref();
    verdict::Context {
        health: health(failure),
        phase: failure.and_then(|failure| failure.phase),
        node: failure.and_then(|failure| failure.node.clone()),
        blame: failure.and_then(|failure| failure.blame.unless_interrupted()),
        answered: failure.is_some_and(|failure| failure.answered),
        errors: failure.map_or_else(Vec::new, |failure| failure.chain.clone()),
        host: Some(verdict::HostFacts {
            cores: Some(plan.host.cores),
            vcpus_asked: Some(plan.oversubscription.vcpus),
            cpu_pressure_some_avg10: ended.host.cpu_pressure_some_avg10,
            load_1m: ended.host.load_1m,
            memory_available_mib: ended.host.memory_available_mib.or(Some(plan.host.memory_available_mib)),
            accel: Some(plan.host.accel.to_string()),
            too_slow: plan.host.too_slow.clone(),
            timeouts_factor: Some(plan.timing.factor),
        }),
        vms: ended.host.vms.clone(),
        restarts: ended.restarts.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expected_failure_comes_with_its_message() {
        let expected = |message: &str| Expect { message: Some(message.to_owned()), ..Expect::default() };
        let failure = || Some(Failure::product("k3s left 3 times").because("invalid token format"));
        assert!(check_expected_message(&Expect::default(), false, &mut failure()));
        assert!(check_expected_message(&expected("token format"), false, &mut failure()));
        assert!(check_expected_message(&expected("another"), true, &mut failure()));
        let mut unsaid = failure();
        assert!(!check_expected_message(&expected("another"), false, &mut unsaid));
        assert!(
            unsaid.unwrap().one_line().ends_with("the scenario expects the message \"another\", which was not logged")
        );
    }
}
