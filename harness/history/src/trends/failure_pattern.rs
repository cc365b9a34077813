//! Infers from the order of a test's failures whether chance, the code or a machine is the likely cause.

use std::collections::HashSet;
use std::ops::Range;

use crate::{FailedRun, Point};
use serde::Serialize;
use support::stats::{Tally, Threshold, Trend, compare};
use support::text::count_of;

use crate::trends::cause::{Key, is_of_test};
use crate::trends::number_format::{self, minute};
use crate::trends::runs::RunSeries;

/// Minimum number of failures needed to infer a pattern.
const FAILURES_MIN: usize = 3;
/// A streak of failures counts as a pattern if the probability of it occurring by chance is at most this.
const CHANCE_MAX: f64 = 0.05;

/// The pattern of a test's failures over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pattern {
    /// There are too few failures to tell, or too few runs at each moment of a fault.
    TooFew,
    /// Every run since a certain one has failed: chance is not the cause.
    Persistent,
    /// It failed for a while, and no longer does.
    Mended,
    /// It fails on one machine, and on no other.
    OneMachine,
    /// The failures have different causes: the environment is a likelier reason than the code.
    Rotating,
    /// It fails intermittently: the same revision both passes and fails, or its environment is unreliable.
    ComesAndGoes,
    /// The outcome depends on the sources: none both passed and failed.
    BySources,
}

/// The runs of a test, and its failures with their indices among the runs.
struct Observations<'a> {
    runs: &'a [&'a Point],
    failures: &'a [(usize, &'a FailedRun)],
}

/// Infers a test's pattern from its runs. Also returns the reason, in one sentence.
pub(crate) fn judge(runs: &RunSeries<'_>) -> (Pattern, String) {
    let observations = Observations { runs: &runs.all, failures: &runs.failed };
    if observations.failures.len() < FAILURES_MIN {
        return (Pattern::TooFew, "too few failures to show a pattern".to_owned());
    }

    let in_windows = observations.failures.iter().filter(|(_, failure)| failure.in_window && !failure.flaky).count();
    if 2 * in_windows > observations.failures.len() {
        let why = "it fails after a fault, at moments at which it has never passed; `harness detect` shows which";
        return (Pattern::TooFew, why.to_owned());
    }

    let found =
        observations.detect_streak().or_else(|| observations.on_one_machine()).or_else(|| observations.rotating());
    found.unwrap_or_else(|| observations.intermittent())
}

impl Observations<'_> {
    /// Whether at least half of `failures` are the test's own.
    fn blame_the_test<'f>(failures: impl Iterator<Item = &'f FailedRun>) -> bool {
        let (own, others): (Vec<_>, Vec<_>) = failures.partition(|failure| is_of_test(failure));
        own.len() >= others.len()
    }

    fn within(&self, range: &Range<usize>) -> impl Iterator<Item = &FailedRun> {
        self.failures.iter().filter(|(at, _)| range.contains(at)).map(|(_, failure)| *failure)
    }

    /// Returns the count of the most frequent cause, and the number of distinct causes.
    fn causes<'f>(failures: impl Iterator<Item = &'f FailedRun>) -> (usize, usize) {
        let mut counts = std::collections::HashMap::new();
        failures.for_each(|failure| *counts.entry(Key::of(failure)).or_insert(0) += 1);
        (counts.values().copied().max().unwrap_or(0), counts.len())
    }

    /// The longest streak of consecutive failures; the last one in case of a tie.
    fn longest_streak(&self) -> Range<usize> {
        let mut longest = 0..0;
        for streak in self.failures.chunk_by(|one, next| one.0 + 1 == next.0) {
            if streak.len() >= longest.len() {
                longest = streak[0].0..streak[0].0 + streak.len();
            }
        }
        longest
    }

    /// Recognises a streak that is too long to be chance, in which at least half of the failures have the same cause.
    fn detect_streak(&self) -> Option<(Pattern, String)> {
        let streak = self.longest_streak();
        let runs = self.runs.len();
        let (top_count, _) = Self::causes(self.within(&streak));
        if streak.len() < FAILURES_MIN || 2 * streak.len() < self.failures.len() || 2 * top_count < streak.len() {
            return None;
        }
        // The failure rate outside the streak, smoothed upwards so that it is never 0.
        let rate = (self.failures.len() - streak.len()) as f64 + 0.5;
        let rate = rate / ((runs - streak.len()) as f64 + 1.0);
        let places = (runs - streak.len() + 1) as f64;
        if places * rate.powi(i32::try_from(streak.len()).unwrap_or(i32::MAX)) > CHANCE_MAX && streak.len() < runs {
            return None;
        }
        let first = self.runs[streak.start];
        let before = streak.start.checked_sub(1).map(|at| self.runs[at]);
        let commit = first.commit.as_deref().map(number_format::commit);
        let began = match (before, &commit) {
            (None, _) => String::new(),
            (Some(_), Some(commit)) => format!(" since {} at commit {commit}", minute(first.started)),
            (Some(_), None) => format!(" since {}", minute(first.started)),
        };
        if streak.end < runs {
            let failed = self.failures.iter().filter(|(at, _)| *at >= streak.end).count();
            let after = format!("then {failed} of {} failed", count_of(runs - streak.end, "run"));
            let why = format!("{} failed in a row{began}, {after}", count_of(streak.len(), "run"));
            return Some((Pattern::Mended, why));
        }
        let same_commit = commit.is_some() && before.is_some_and(|before| before.commit == first.commit);
        let points_to = if !Self::blame_the_test(self.within(&streak)) {
            "the machines probably lack something that the test needs"
        } else if same_commit {
            "not random, and not a code change, since the same commit passed before"
        } else {
            "probably a bug, not a flake"
        };
        let failed = if before.is_none() { "every run failed".to_owned() } else { format!("every run failed{began}") };
        Some((Pattern::Persistent, format!("{failed} ({} in a row): {points_to}", streak.len())))
    }

    /// Recognises failures that all occurred on one machine, if the other machines have enough runs to show a lower
    /// rate.
    fn on_one_machine(&self) -> Option<(Pattern, String)> {
        let runner = self.runs[self.failures[0].0].runner.as_deref()?;
        if self.failures.iter().any(|(at, _)| self.runs[*at].runner.as_deref() != Some(runner)) {
            return None;
        }
        let here = self.runs.iter().filter(|run| run.runner.as_deref() == Some(runner)).count() as u64;
        let here = Tally { runs: here, failures: self.failures.len() as u64 };
        let elsewhere = Tally { runs: self.runs.len() as u64 - here.runs, failures: 0 };
        let differs = compare(elsewhere, here, &Threshold::default()).trend == Trend::Worse;
        let why = || {
            format!(
                "{} runs failed on {runner}, {} elsewhere: probably a problem with that machine",
                number_format::of(here),
                number_format::of(elsewhere)
            )
        };
        differs.then(|| (Pattern::OneMachine, why()))
    }

    /// Recognises failures with many different causes.
    fn rotating(&self) -> Option<(Pattern, String)> {
        let (top_count, kinds) = Self::causes(self.failures.iter().map(|(_, failure)| *failure));
        let failures = self.failures.len();
        let why = || {
            format!(
                "{failures} intermittent failures with {kinds} different causes: probably the machines, not the code"
            )
        };
        (kinds >= 3 && 2 * top_count <= failures).then(|| (Pattern::Rotating, why()))
    }

    /// The fallback: failures with few causes and with passes between them.
    fn intermittent(&self) -> (Pattern, String) {
        let failures = || self.failures.iter().map(|(_, failure)| *failure);
        if !Self::blame_the_test(failures()) {
            return (
                Pattern::ComesAndGoes,
                "the environment fails intermittently: check the machines, not the code".to_owned(),
            );
        }
        if !failures().any(|failure| failure.flaky) {
            let sources: HashSet<_> = failures().map(|failure| (&failure.test, &failure.sources)).collect();
            let why = if sources.len() < self.failures.len() {
                "no revision both passed and failed: some commits are probably broken"
            } else {
                "each failing revision was only run once: try `harness detect` to tell a flake from a bug"
            };
            return (Pattern::BySources, why.to_owned());
        }
        let why = "the same revision both passes and fails: probably a race in the product or the test";
        (Pattern::ComesAndGoes, why.to_owned())
    }
}
