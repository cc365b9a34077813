//! Earlier results of the same test. They come from the history on the machine that generates the report, not from the
//! run folder.

use jiff::Timestamp;
use serde::Serialize;
use support::text::redact::Redactor;

use crate::documents::sanitize_text;
use crate::run::Outcome;

/// The latest runs of a test, up to the reported one.
#[derive(Debug, Clone, Serialize)]
pub struct Recent {
    /// One sentence with the number of runs and the pass rate.
    pub summary: String,
    /// The runs, earliest first. The last one is the reported run.
    pub runs: Vec<RecentRun>,
}

/// One of the latest runs.
#[derive(Debug, Clone, Serialize)]
pub struct RecentRun {
    pub id: String,
    pub started: Timestamp,
    pub outcome: Outcome,
    /// Who is to blame for a failure: `product`, `configuration`, `environment` or `harness`.
    pub blame: Option<String>,
    /// The failure mode or look-alike that explains it.
    pub mode: Option<String>,
    /// The step that caused the failure, as in `step the app answers`. `mode` is then only a possible explanation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Whether it failed although the same test also passed on the same revision.
    pub flaky: bool,
}

impl Recent {
    /// Sanitizes the texts like those of a run folder: truncated, redacted, and with terminal control characters
    /// escaped.
    #[must_use]
    pub fn plain(mut self, redactor: &Redactor) -> Self {
        self.summary = sanitize_text(&self.summary, redactor);
        for run in &mut self.runs {
            run.mode = run.mode.as_deref().map(|mode| sanitize_text(mode, redactor));
            run.step = run.step.as_deref().map(|step| sanitize_text(step, redactor));
        }
        self
    }
}

impl RecentRun {
    /// Describes the outcome: `failed because of the environment: FM-1, flaky`.
    pub(crate) fn describe(&self) -> String {
        let blame = self.blame.as_ref().map_or_else(String::new, |blame| format!(" because of the {blame}"));
        let cause = self.step.as_ref().or(self.mode.as_ref()).map_or_else(String::new, |cause| format!(": {cause}"));
        let flaky = if self.flaky { ", flaky" } else { "" };
        match self.outcome {
            Outcome::Failed => format!("failed{blame}{cause}{flaky}"),
            other => other.word().to_owned(),
        }
    }
}
