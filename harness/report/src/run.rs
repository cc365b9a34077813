//! What a report knows of a run.

use jiff::Timestamp;
use record::exit::Blame;
use record::machines::MachineChange;
use record::origin::{Attempt, Origin, Tested};
pub use record::outcome::Outcome;
use record::run_result::{Quarantined, without_primary_failure};
use record::stored_run::{
    StoredPlan, StoredTest, StoredVerdict, failed_at_its_end, is_step, known_failure, part_name, step_at_fault,
};
use serde::Serialize;

use crate::printable::one_line;
use crate::recent::Recent;
use crate::timeline::Timeline;

/// Maximum number of later failures listed individually.
const LATER_FAILURES_MAX: usize = 10;

/// A run, as read from its folder. Every text in it is length-limited and free of terminal control characters.
#[derive(Debug, Clone, Serialize)]
pub struct ReportedRun {
    /// Its id, also the name of its folder.
    pub id: String,
    /// The scenario's name, or a description of the command.
    pub name: String,
    /// A description of the k3s, including whether it was real k3s.
    pub k3s: String,
    pub started: Timestamp,
    pub command: Vec<String>,
    /// The options that selected what was tested and how, including those not given on the command line; empty if
    /// unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    pub harness_version: String,
    pub tested: Tested,
    /// The sources, the CI job and the machine it was started from.
    pub origin: Origin,
    /// Which attempt of a campaign it is.
    pub attempt: Option<Attempt>,
    pub outcome: Outcome,
    /// How it ended, in detail; empty if it has no verdict.
    pub verdict: StoredVerdict,
    /// The planned machines and network; empty for a command.
    pub plan: StoredPlan,
    /// What happened when.
    pub timeline: Timeline,
    /// Logs of its nodes and of a command.
    pub logs: Vec<Log>,
    /// Earlier results of the same test; `None` if this machine has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recent: Option<Recent>,
    /// What this report omits, or what is missing from the run folder.
    pub lacks: Vec<String>,
}

/// Returns at most `max` failed test cases of a step and a summary of all outcomes; `None` if there are no test cases.
pub(crate) fn summarize_tests(tests: &[StoredTest], max: usize) -> Option<(Vec<&StoredTest>, String)> {
    let count = |outcome: &str| tests.iter().filter(|test| test.outcome == outcome).count();
    let passed = count("ok");
    let skipped = count("skipped");
    let failed = tests.len() - passed - skipped;
    let counts = [(failed, "failed"), (passed, "passed"), (skipped, "skipped")];
    let counts: Vec<String> =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, how)| format!("{count} {how}")).collect();
    let is_failed = |test: &&StoredTest| !matches!(test.outcome.as_str(), "ok" | "skipped");
    let left_out = if failed > max { format!("; {} more failures not shown", failed - max) } else { String::new() };
    let all = format!("{}: {}{left_out}", support::text::count_of(tests.len() as u64, "test"), counts.join(", "));
    (!tests.is_empty()).then(|| (tests.iter().filter(is_failed).take(max).collect(), all))
}

/// A log of a run.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Log {
    /// The node; none for the output of a command.
    pub node: Option<String>,
    /// Name of its file, such as `journal.log`.
    pub name: String,
    pub text: String,
    /// The number of bytes omitted from the middle. A line in `text` marks the gap.
    pub cut_bytes: u64,
}

impl ReportedRun {
    /// Describes how many of the runs passed.
    pub(crate) fn describe_pass_count(runs: &[Self]) -> String {
        match runs.iter().filter(|run| run.outcome != Outcome::Passed).count() {
            0 => format!("all {} runs passed", runs.len()),
            others => format!("{others} of {} runs did not pass", runs.len()),
        }
    }

    /// Which attempt of a campaign it is; `None` for a run outside of a campaign, even if it was given a seed.
    #[must_use]
    pub fn attempt_of_campaign(&self) -> Option<&Attempt> {
        self.attempt.as_ref().filter(|attempt| !attempt.campaign.is_empty())
    }

    /// The display name: the run's name, its steps if not all were selected, and its attempt number.
    #[must_use]
    pub fn title(&self) -> String {
        self.with_attempt(&one_line(&self.tested.name(&self.name), 400))
    }

    /// Appends the attempt number, if any, to `name`.
    pub(crate) fn with_attempt(&self, name: &str) -> String {
        let number = self.attempt_of_campaign().map(|attempt| format!(" attempt {}", attempt.number));
        format!("{name}{}", number.unwrap_or_default())
    }

    /// The failure mode or look-alike that explains a failure. If a step is the cause, it is only a possible
    /// explanation: see [`ReportedRun::known_cause`].
    #[must_use]
    pub fn mode(&self) -> Option<&str> {
        self.verdict.found.mode().filter(|_| self.outcome != Outcome::Passed)
    }

    /// The failure mode or look-alike that caused a failure, for machine-readable output. `None` if a step is the
    /// cause.
    #[must_use]
    pub fn known_cause(&self) -> Option<&str> {
        self.mode().filter(|_| !self.is_caused_by_step())
    }

    /// The run's own failure message, in one line; empty if there is none.
    #[must_use]
    pub fn failure_message(&self) -> String {
        let StoredVerdict { failure, leftovers, failure_expected, .. } = &self.verdict;
        let step = failure.iter().filter_map(|failure| failure.step.as_ref()).map(|step| format!("step {step}"));
        let chain = failure.iter().flat_map(|failure| &failure.chain);
        let chain = chain.filter_map(|part| part.lines().next()).map(str::to_owned);
        let message = step.chain(chain).collect::<Vec<_>>().join(": ");
        if message.is_empty() && self.outcome == Outcome::Failed {
            return failed_at_its_end(leftovers, *failure_expected).unwrap_or_default();
        }
        message
    }

    /// The steps that failed after the first one or on other nodes, each with its reason. If there are too many, the
    /// last line counts the rest.
    #[must_use]
    pub fn later_failures(&self) -> Vec<String> {
        let failure = self.verdict.failure.as_ref();
        let step = failure.and_then(|failure| failure.step.as_deref()).map(|step| part_name("", Some(step)));
        let node = failure.and_then(|failure| failure.node.as_deref());
        let failed =
            self.verdict.phases.iter().filter(|part| part.step.is_some() && part.outcome == "failed").collect();
        let later =
            without_primary_failure(failed, (step.as_deref(), node), |part| (Some(&part.phase), part.node.as_deref()));
        let lines = later.into_iter().map(|part| {
            let node = part.node.as_ref().map_or_else(String::new, |node| format!(" on {node}"));
            one_line(&format!("{}{node}: {}", part.phase, part.note), 400)
        });
        let mut lines: Vec<String> = lines.collect();
        let more = lines.len().saturating_sub(LATER_FAILURES_MAX);
        if more > 0 {
            lines.truncate(LATER_FAILURES_MAX);
            lines.push(format!("{more} more (see the list of phases)"));
        }
        lines
    }

    /// Whether the interruption of `part`, such as by a power cut, is no failure of its own: the run passed, or failed
    /// in another step.
    pub(crate) fn is_harmless_interruption(&self, part: &str) -> bool {
        let Some(failure) = &self.verdict.failure else { return self.outcome == Outcome::Passed };
        let is_of_other_step = failure.step.as_deref().is_some_and(|step| part_name("", Some(step)) != part);
        self.outcome != Outcome::Interrupted && is_step(part) && is_of_other_step
    }

    /// Describes the failure mode and the node it was seen on.
    fn finding(&self) -> Option<String> {
        let found = &self.verdict.found;
        self.mode().map(|mode| known_failure(mode, &found.name, found.node.as_deref()))
    }

    /// Whether a step of the scenario is the cause.
    fn is_caused_by_step(&self) -> bool {
        let step = self.verdict.failure.as_ref().and_then(|failure| failure.step.as_deref());
        self.outcome == Outcome::Failed && step_at_fault(self.verdict.blame, Some(&part_name("", step))).is_some()
    }

    /// The failure mode that may explain why a step failed. Reports show it below the step's own reason.
    #[must_use]
    pub fn may_explain(&self) -> Option<String> {
        self.finding().filter(|_| self.is_caused_by_step())
    }

    /// Why the run ended as it did, in one line: the failure mode, else the log's last message, else the run's own
    /// failure message.
    #[must_use]
    pub fn why(&self) -> String {
        let found = &self.verdict.found;
        match self.outcome {
            Outcome::Passed if self.verdict.failure.is_some() => "it failed as the scenario expects".to_owned(),
            Outcome::Passed => String::new(),
            Outcome::Unfinished if self.verdict.failure.is_some() => self.failure_message(),
            Outcome::Unfinished => "the run is still in progress or was killed".to_owned(),
            Outcome::Failed if self.is_caused_by_step() => self.failure_message(),
            Outcome::Failed | Outcome::Interrupted => self
                .finding()
                .or_else(|| found.last_message().map(str::to_owned))
                .unwrap_or_else(|| self.failure_message()),
        }
    }

    /// What the harness changed in the machines, node by node.
    pub(crate) fn changes_by_node(&self) -> Vec<&MachineChange> {
        let mut changes: Vec<_> = self.verdict.machine_changes.iter().collect();
        changes.sort_by(|a, b| a.node.cmp(&b.node));
        changes
    }

    /// The label for contributing causes. In a passed run they are only warnings.
    #[must_use]
    pub const fn contributing_word(&self) -> &'static str {
        match self.outcome {
            Outcome::Passed => "warning",
            Outcome::Failed | Outcome::Interrupted | Outcome::Unfinished => "contributing",
        }
    }

    /// The headline text for who is to blame and whether the failure blocks.
    #[must_use]
    pub fn blamed_in_headline(&self) -> String {
        let quarantined = if self.verdict.quarantined.is_some() { "; in quarantine, does not block" } else { "" };
        format!("blame: {}{quarantined}", self.blamed())
    }

    /// Until when and why the failure is in quarantine, in one line; `None` if it is not.
    #[must_use]
    pub fn quarantine(&self) -> Option<String> {
        let Quarantined { until, owner, reason, tracker } = self.verdict.quarantined.as_ref()?;
        Some(one_line(&format!("quarantined until {until}, owner {owner}: {reason} ({tracker})"), 500))
    }

    /// Who is to blame, in a word.
    #[must_use]
    pub fn blamed(&self) -> &'static str {
        match self.outcome {
            Outcome::Passed => "nobody",
            Outcome::Unfinished => "unknown",
            Outcome::Failed | Outcome::Interrupted => self.verdict.blame.map_or("unknown", Blame::as_str),
        }
    }
}
