//! The service-independent message about a run.

use crate::{Outcome, ReportedRun};
use jiff::Timestamp;
use serde::{Serialize, Serializer};
use support::text::human_ms;

/// Maximum lines of evidence in a message, which may be read on a phone.
const EVIDENCE_MAX: usize = 6;
/// Maximum number of remedy steps in a message.
const STEPS_MAX: usize = 6;

/// The message about a run. Webhooks get it as JSON. Its texts may come from the run's guests, and are not trusted.
#[derive(Debug, Clone, Serialize)]
pub struct Message {
    pub schema_version: u32,
    pub run: String,
    /// The scenario's name, or a description of the command.
    pub name: String,
    pub started: Timestamp,
    pub outcome: Outcome,
    /// Who is to blame, in a word.
    pub blame: &'static str,
    /// The failure mode or look-alike that caused a failure. If a step is the cause, `summary` has the possible
    /// explanation instead.
    pub mode: Option<String>,
    /// Whether the previous run of the same scenario, k3s and branch passed; `None` if there is none.
    pub passed_before: Option<bool>,
    /// The result in one line.
    pub headline: String,
    /// Alerts for the run's test: it is flaky, or its quarantine is about to expire.
    pub news: Vec<String>,
    /// Until when and why the failure is in quarantine; none if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quarantined: Option<String>,
    /// Why the run ended as it did; empty for one that passed.
    pub why: String,
    /// The steps that failed after the first one, or on other nodes, each with its reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub later_failures: Vec<String>,
    /// What happened, in a sentence or two. If a step failed, the possible explanation.
    pub summary: String,
    /// The lines of logs that show what happened.
    pub evidence: Vec<String>,
    /// What to do, in order.
    pub to_do: Vec<String>,
    /// Other facts, each with its name.
    #[serde(serialize_with = "as_map")]
    pub facts: Vec<(&'static str, String)>,
}

impl Message {
    /// The message about `run`.
    #[must_use]
    pub fn new(run: &ReportedRun, passed_before: Option<bool>) -> Self {
        let found = &run.verdict.found;
        let (title, took) = (run.title(), human_ms(run.verdict.elapsed_ms));
        let headline = match (run.outcome, passed_before) {
            (Outcome::Passed, Some(false)) => format!("✓ {title} is passing again ({took})"),
            (Outcome::Passed, _) => format!("✓ {title} passed in {took}"),
            (Outcome::Failed, _) => format!("✗ {title} failed in {took}, {}", run.blamed_in_headline()),
            (outcome @ (Outcome::Interrupted | Outcome::Unfinished), _) => {
                format!("{} {title}: {}", outcome.mark(), outcome.word())
            }
        };
        let lines = found.evidence.iter().take(EVIDENCE_MAX).map(|seen| match &seen.node {
            Some(node) => format!("{node}: {}", seen.text),
            None => seen.text.clone(),
        });
        let is_explained = run.mode().is_some();
        Self {
            schema_version: 1,
            run: run.id.clone(),
            name: run.name.clone(),
            started: run.started,
            outcome: run.outcome,
            blame: run.blamed(),
            mode: run.known_cause().map(str::to_owned),
            passed_before,
            headline: one_line(&headline),
            news: Vec::new(),
            quarantined: run.quarantine().map(|quarantine| one_line(&quarantine)),
            why: one_line(&run.why()),
            later_failures: run.later_failures().iter().map(|later| one_line(later)).collect(),
            summary: match run.may_explain() {
                Some(finding) => format!("Possible explanation: {finding}. {}", found.summary),
                None if is_explained => found.summary.clone(),
                None => String::new(),
            },
            evidence: lines.map(|line| one_line(&line)).collect(),
            to_do: found.remedy.iter().take(STEPS_MAX).map(|step| one_line(step)).collect(),
            facts: facts(run, passed_before),
        }
    }

    /// Adds alerts for the run's test.
    #[must_use]
    pub fn with_alerts(self, news: &[String]) -> Self {
        Self { news: news.iter().map(|text| one_line(text)).collect(), ..self }
    }

    /// Joins the alerts, the quarantine, the reason, the later failures and the summary, one per line.
    pub(crate) fn reason(&self) -> String {
        let later = self.later_failures.iter().map(|later| format!("also failed in {later}"));
        let own = self.news.iter().chain(&self.quarantined).chain([&self.why]).cloned();
        let parts = own.chain(later).chain([self.summary.clone()]);
        parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
    }

    /// The remedy steps as a list.
    pub(crate) fn steps(&self) -> String {
        self.to_do.iter().map(|step| format!("- {step}")).collect::<Vec<_>>().join("\n")
    }

    /// The facts, one per line.
    pub(crate) fn fact_lines(&self) -> String {
        self.facts.iter().map(|(name, value)| format!("{name}: {value}")).collect::<Vec<_>>().join("\n")
    }
}

fn as_map<S: Serializer>(facts: &[(&'static str, String)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(facts.iter().map(|(name, value)| (name, value)))
}

fn facts(run: &ReportedRun, passed_before: Option<bool>) -> Vec<(&'static str, String)> {
    let sources = run.origin.sources.as_ref();
    let before = passed_before.map(|passed| if passed { "passed" } else { "failed" }.to_owned());
    let all = [
        ("k3s", Some(run.k3s.clone())),
        ("run", Some(run.id.clone())),
        ("the run before it", before),
        ("branch", sources.and_then(|sources| sources.branch.clone())),
        ("commit", sources.map(|sources| sources.commit.clone())),
        ("job", run.origin.ci.as_ref().and_then(|job| job.url.clone())),
    ];
    let present = all.into_iter().filter_map(|(name, value)| Some((name, one_line(&value?))));
    present.filter(|(_, value)| !value.is_empty()).collect()
}

fn one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}
