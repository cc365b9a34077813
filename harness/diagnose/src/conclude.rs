//! Finishes a diagnosis: produces the verdict in the context of any run folders among the inputs, with notes on what
//! was not read.

use verdict::{Context, Health, Outcome, Verdict};

use super::{Diagnosis, Error, Session};

/// Maximum number of runs listed in a note.
const RUNS_LISTED_MAX: usize = 20;

impl Session {
    /// Concludes with a verdict, and with notes about what was not read.
    pub(super) fn conclude(mut self) -> Result<Diagnosis, Error> {
        let context = self.context();
        if self.notes.has_lost_log {
            self.classifier.mark_log_incomplete();
        }
        let verdict = self.verdict(&context);
        let mut notes = self.notes.into_texts();
        if self.logs.is_empty() && self.runs.is_empty() {
            let why = match (notes.is_empty(), self.empty) {
                (false, _) => format!("nothing to read:\n{}", notes.join("\n")),
                (true, 0) => "nothing to read: no files found".to_owned(),
                (true, 1) => "nothing to read: the input is empty".to_owned(),
                (true, n) => format!("nothing to read: all {n} files are empty"),
            };
            return Err(Error::NothingRead { why });
        }
        // Test and coverage reports are web pages too and often accompany logs, so only warn if there is nothing else.
        if self.web_pages > 0 && self.web_pages == self.logs.len() {
            notes.push(
                "the input is a web page, not a log: save the raw log (an unauthenticated download often returns the sign-in page)"
                    .to_owned(),
            );
        }
        match self.empty {
            0 => {}
            1 => notes.push("one file is empty".to_owned()),
            n => notes.push(format!("{n} files are empty")),
        }
        let last_lines = verdict.last_words.iter().flat_map(|tail| &tail.lines).map(|line| &line.text);
        if verdict.evidence.iter().map(|line| &line.text).chain(last_lines).any(|text| text.contains('\u{fffd}')) {
            notes.push(
                "some characters are shown as \u{fffd} because a log is neither UTF-8 nor UTF-16; try `iconv -f WINDOWS-1252 -t UTF-8 LOG`"
                    .to_owned(),
            );
        }
        Ok(Diagnosis { verdict, logs: self.logs, notes })
    }

    /// The verdict in the context of a run. Even if the run passed, another log may show a failure or be unreadable.
    fn verdict(&self, context: &Context) -> Verdict {
        if context.health != Health::Passed {
            return self.classifier.conclude(context);
        }
        let others = self.classifier.conclude(&Context::default());
        // A job's log also contains the failures that its scenarios expect, and these do not fail the job.
        let may_be_expected =
            !self.classifier.has_failed_job() && self.runs.iter().any(|run| run.has_failed_as_expected);
        let has_failed = others.outcome == Outcome::Failed && !may_be_expected;
        if has_failed || self.notes.has_lost_log { others } else { self.passed_runs_classifier.conclude(context) }
    }

    /// The context from the run folders among the inputs: that of the first run that did not pass, else of the first one.
    fn context(&mut self) -> Context {
        let Some(chosen) = self.runs.iter().find(|run| !run.passed()).or(self.runs.first()).cloned() else {
            return Context::default();
        };
        let others = self.runs.iter().filter(|run| !run.passed() && run.id != chosen.id).map(|run| run.id.as_str());
        let others: Vec<&str> = others.collect();
        if !others.is_empty() {
            let mut listed = others[..others.len().min(RUNS_LISTED_MAX)].join(", ");
            if others.len() > RUNS_LISTED_MAX {
                listed += &format!(" and {} more", others.len() - RUNS_LISTED_MAX);
            }
            self.notes.add(format!(
                "several runs failed; the host, phase and errors shown are from {}. Diagnose each run separately: {listed}",
                chosen.id
            ));
        }
        if chosen.unfinished {
            self.notes.add(format!("run {} has no verdict.json: it was killed, or is still running", chosen.id));
        }
        chosen.context
    }
}
