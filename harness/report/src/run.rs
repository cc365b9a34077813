//! What a report knows of a run.

use jiff::Timestamp;
use record::exit::Blame;
use record::origin::{Attempt, Origin, Tested};
pub use record::outcome::Outcome;
use record::read_back::{failed_at_its_end, part_name, step_at_fault};
use record::run_result::{Quarantined, without_primary_failure};
use serde::{Deserialize, Serialize};

use crate::plan::Plan;
use crate::printable::one_line;
use crate::recent::Recent;
use crate::timeline::Timeline;

/// Maximum number of later failures listed individually.
const LATER_FAILURES_MAX: usize = 10;

/// A run, as read from its folder. Every text in it is length-limited and free of terminal control characters.
#[derive(Debug, Clone, Serialize)]
pub struct Run {
    /// Its id, also the name of its folder.
    pub id: String,
    /// The scenario's name, or a description of the command.
    pub name: String,
    /// A description of the k3s, including whether it was real k3s.
    pub k3s: String,
    /// When it began.
    pub started: Timestamp,
    /// The command line.
    pub command: Vec<String>,
    /// The options that selected what was tested and how, including those not given on the command line; empty if
    /// unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// Version of the harness.
    pub harness_version: String,
    /// What was tested.
    pub tested: Tested,
    /// The sources, the CI job and the machine it was started from.
    pub origin: Origin,
    /// Which attempt of a campaign it is.
    pub attempt: Option<Attempt>,
    /// How it ended.
    pub outcome: Outcome,
    /// How it ended, in detail; empty if it has no verdict.
    pub verdict: Verdict,
    /// The planned machines and network; empty for a command.
    pub plan: Plan,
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

/// The parts of `verdict.json` that reports show.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    /// The run's id.
    pub run: String,
    /// Whether the run passed, an expected failure included.
    pub passed: bool,
    /// Who is to blame; `None` if the run passed, or if this version does not know the value.
    #[serde(deserialize_with = "record::read_back::known_or_default")]
    pub blame: Option<Blame>,
    /// The entry of the project's quarantine that excuses the failure, if any.
    #[serde(deserialize_with = "record::read_back::known_or_default", skip_serializing_if = "Option::is_none")]
    pub quarantined: Option<Quarantined>,
    /// The first thing that went wrong.
    pub failure: Option<Failure>,
    /// Whether the scenario expects a failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failure_expected: bool,
    /// Processes and files of the lab that teardown failed to remove.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<String>,
    /// What the evidence shows.
    #[serde(rename = "verdict")]
    pub found: Finding,
    /// What was different from k3s's defaults or left out, such as longer timeouts.
    pub caveats: Vec<String>,
    /// The phases with their times, in the order they ended.
    pub phases: Vec<PhaseDuration>,
    /// How long the run took.
    pub elapsed_ms: u64,
    /// The guest image its nodes had.
    pub image: Option<String>,
}

/// The first thing that went wrong.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Failure {
    /// The phase.
    pub phase: Option<String>,
    /// The node.
    pub node: Option<String>,
    /// The step, if it was one: `3 the app answers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The error and its causes, outermost first.
    pub chain: Vec<String>,
    /// How to fix it.
    pub hint: Option<String>,
}

/// What the classifier found.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// The failure mode.
    pub id: Option<String>,
    /// A known explanation that is not a failure mode.
    pub look_alike: Option<LookAlike>,
    /// Its name.
    pub name: String,
    /// What happened.
    pub summary: String,
    /// The node the cause is on.
    pub node: Option<String>,
    /// The confidence: `high`, `medium` or `low`.
    pub confidence: String,
    /// The reason for that confidence.
    pub reason: String,
    /// The lines that it is based on.
    pub evidence: Vec<Evidence>,
    /// What followed from it.
    pub consequences: Vec<String>,
    /// What made it more likely.
    pub contributing: Vec<LogLine>,
    /// What to do, in order.
    pub remedy: Vec<String>,
    /// The last lines of the log, if no mode explains the failure.
    pub last_words: Option<LastWords>,
}

/// A known explanation that is not a failure mode.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LookAlike {
    /// Its id.
    pub id: String,
}

/// A line that the verdict is based on.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// What it means.
    pub says: String,
    /// The node, if known.
    pub node: Option<String>,
    /// The stream or file it was read from.
    pub origin: String,
    /// Line number there, from 1, if counted.
    pub line: Option<u64>,
    /// When it was printed, on the host's clock.
    pub at: Option<Timestamp>,
    /// The line.
    pub text: String,
    /// How many lines like it there were.
    pub count: u64,
}

/// A line of a log.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogLine {
    /// The text.
    pub text: String,
}

/// The last lines of a log.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastWords {
    /// The line to read first.
    pub headline: Option<LogLine>,
    /// The lines around it.
    pub lines: Vec<LogLine>,
}

/// A phase as stored in `verdict.json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct WrittenPhase {
    phase: String,
    node: Option<String>,
    step: Option<String>,
    outcome: String,
    elapsed_ms: u64,
    attempts: u32,
    note: String,
    tests: Vec<TestDuration>,
}

impl From<WrittenPhase> for PhaseDuration {
    fn from(stored: WrittenPhase) -> Self {
        let WrittenPhase { phase, node, step, outcome, elapsed_ms, attempts, note, tests } = stored;
        let (phase, is_step) = (part_name(&phase, step.as_deref()), step.is_some());
        Self { phase, node, outcome, elapsed_ms, attempts, note, is_step, tests }
    }
}

/// A test case of a program that a step has run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TestDuration {
    /// Its name.
    pub name: String,
    /// `ok`, `failed` or `skipped`.
    pub outcome: String,
    /// How long it took.
    pub elapsed_ms: u64,
    /// Why it did not pass.
    pub message: String,
}

/// How long a phase took, or one node's part of it, or a step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WrittenPhase")]
pub struct PhaseDuration {
    /// The phase; `step 3 the app answers` for a step.
    pub phase: String,
    /// The node, if the phase runs per node.
    pub node: Option<String>,
    /// `ok`, `failed`, `interrupted` or `skipped`.
    pub outcome: String,
    /// How long it took.
    pub elapsed_ms: u64,
    /// How many attempts it took.
    pub attempts: u32,
    /// A description of the outcome.
    pub note: String,
    /// Whether it is a step of the scenario.
    #[serde(skip)]
    pub is_step: bool,
    /// The test cases of the program that it has run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<TestDuration>,
}

impl PhaseDuration {
    /// Returns at most `max` failed test cases and a summary of all outcomes; `None` if there are no test cases.
    pub(crate) fn summarize_tests(&self, max: usize) -> Option<(Vec<&TestDuration>, String)> {
        let count = |outcome: &str| self.tests.iter().filter(|test| test.outcome == outcome).count();
        let (passed, skipped) = (count("ok"), count("skipped"));
        let failed = self.tests.len() - passed - skipped;
        let counts = [(failed, "failed"), (passed, "passed"), (skipped, "skipped")];
        let counts: Vec<String> =
            counts.iter().filter(|(count, _)| *count > 0).map(|(count, how)| format!("{count} {how}")).collect();
        let is_failed = |test: &&TestDuration| !matches!(test.outcome.as_str(), "ok" | "skipped");
        let left_out =
            if failed > max { format!("; {} failed ones are not listed", failed - max) } else { String::new() };
        let all =
            format!("{}: {}{left_out}", support::text::count_of(self.tests.len() as u64, "test"), counts.join(", "));
        (!self.tests.is_empty()).then(|| (self.tests.iter().filter(is_failed).take(max).collect(), all))
    }
}

/// A log of a run.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Log {
    /// The node; none for the output of a command.
    pub node: Option<String>,
    /// Name of its file, such as `journal.log`.
    pub name: String,
    /// The text.
    pub text: String,
    /// The number of bytes omitted from the middle. A line in `text` marks the gap.
    pub cut_bytes: u64,
}

impl Run {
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
    /// explanation: see [`Run::known_cause`].
    #[must_use]
    pub fn mode(&self) -> Option<&str> {
        let found = &self.verdict.found;
        let id = found.id.as_deref().or_else(|| found.look_alike.as_ref().map(|look_alike| look_alike.id.as_str()));
        id.filter(|_| self.outcome != Outcome::Passed)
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
        let Verdict { failure, leftovers, failure_expected, .. } = &self.verdict;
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
        let failed = self.verdict.phases.iter().filter(|part| part.is_step && part.outcome == "failed").collect();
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
            lines.push(format!("{more} more, which are among the phases"));
        }
        lines
    }

    /// Describes the failure mode and the node it was seen on.
    fn finding(&self) -> Option<String> {
        let found = &self.verdict.found;
        let on = found.node.as_ref().map_or_else(String::new, |node| format!(" on {node}"));
        self.mode().map(|mode| format!("{mode} {}{on}", found.name))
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
            Outcome::Unfinished => "the run goes on, or was killed".to_owned(),
            Outcome::Failed if self.is_caused_by_step() => self.failure_message(),
            Outcome::Failed | Outcome::Interrupted => {
                let last =
                    found.last_words.as_ref().and_then(|tail| tail.headline.as_ref()).map(|headline| &headline.text);
                self.finding().or_else(|| last.cloned()).unwrap_or_else(|| self.failure_message())
            }
        }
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
