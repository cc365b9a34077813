//! Renders a conclusion as text.

use std::collections::HashSet;
use std::fmt::Write as _;

use record::state_search::StateSearch;
use record::sweep::{Sweep, TIMING_NOTE, Window, kind_of};
use support::stats::{Decision, Severity};
use support::text::{count_of, percent};

use crate::campaign::conclusion::{CONFIDENCE, Conclusion, FailureKind, Goal, Rules};

/// Maximum number of attempts listed per kind of failure.
const ATTEMPTS_SHOWN: usize = 8;
/// Maximum number of windows listed per range.
const WINDOWS_SHOWN: usize = 50;
/// Minimum number of runs to call a test broken. With fewer, all may fail even if the test is only flaky.
const RUNS_TO_BE_BROKEN: u64 = 5;

/// The conclusion in one quotable sentence.
pub(crate) fn sentence(conclusion: &Conclusion, rules: &Rules) -> String {
    let runs = conclusion.tally.runs;
    let failures = conclusion.tally.failures;
    let Some(severity) = conclusion.severity else {
        return match conclusion.missed {
            0 => "inconclusive: no attempt produced a test result".to_owned(),
            missed => format!("inconclusive: the fault tested nothing in {}", count_of(missed, "attempt")),
        };
    };
    let observed = describe_tally(runs, failures);
    if !conclusion.recordings.is_empty() {
        if failures > 0 && conclusion.recordings.iter().all(|search| search.failures.is_empty()) {
            return format!("{observed} before booting a state");
        }
        let missing = conclusion.missing_recordings.len();
        let unmade = (missing > 0).then(|| format!("; {} could not be made", count_of(missing, "recording")));
        return sentence_about_states(&conclusion.recordings) + &unmade.unwrap_or_default();
    }
    let windows = failing_windows(conclusion).count();
    let is_clean_sweep = failures == 0 && !conclusion.sweeps.is_empty();

    match (rules.goal, conclusion.decision) {
        _ if windows > 0 => {
            format!("fails in {}: {observed}; {}", count_of(windows, "window"), what_windows_show(conclusion))
        }
        _ if is_clean_sweep && conclusion.reached => format!("no failures at the moments tried: {observed}"),
        _ if is_clean_sweep => format!("inconclusive: {observed} passed, but some moments have no result"),
        (Goal::Confidence(tested), Some(Decision::Sound)) => format!(
            "sound: fails in under {} of runs ({} chance of error); {observed}",
            percent(tested.flaky_rate()),
            percent(tested.beta())
        ),
        (Goal::Confidence(tested), Some(Decision::Flaky)) => format!(
            "flaky: fails in over {} of runs ({} chance of error); {observed}",
            percent(tested.sound_rate()),
            percent(tested.alpha())
        ),
        _ if severity == Severity::Critical && runs >= RUNS_TO_BE_BROKEN => {
            format!("broken: {observed}; this is a bug, not a flake")
        }
        (Goal::Confidence(_), _) => format!("inconclusive: {observed}; {}", interval(conclusion)),
        (Goal::Runs(_), _) if failures == 0 => format!("no failures: {observed}; {}", interval(conclusion)),
        // A test that has never passed may be broken, so it is not called flaky.
        (Goal::Runs(_), _) if failures == runs => format!("{observed}; {}", interval(conclusion)),
        (Goal::Runs(_), _) => format!("flaky: {observed}; {}", interval(conclusion)),
    }
}

/// It claims nothing about other orders of writes than those that were recorded.
fn sentence_about_states(searches: &[StateSearch]) -> String {
    let failures = || searches.iter().flat_map(|search| &search.failures);
    let failed: usize = failures().map(|alike| alike.states.len()).sum();
    let tried = count_of(searches.iter().map(|search| u64::from(search.tried)).sum::<u64>(), "state");
    let left_out: u64 = searches.iter().map(|search| u64::from(search.left_out)).sum();
    match (failed, left_out) {
        (0, 0) => format!("no failures in the {tried} of {}", count_of(searches.len(), "recording")),
        (0, _) => format!("no failures in the {tried} tried, but the search has left out {left_out} more"),
        _ => {
            let causes: HashSet<String> =
                failures().map(|alike| kind_of(&alike.cause, alike.damage.as_deref())).collect();
            let needs_cache = failures().all(|alike| alike.lost_write.is_some());
            let disk = if needs_cache { ", on a disk that loses its cache" } else { "" };
            format!("fails in {failed} of {tried} tried, from {}{disk}", count_of(causes.len(), "cause"))
        }
    }
}

/// The failing states of one recording by cause, each with the command that boots one again.
fn state_lines(search: &StateSearch, shown_notes: &mut HashSet<String>) -> String {
    let mut out = format!("  {}\n", search.title());
    for alike in &search.failures {
        let show = alike.runs.first().map_or_else(String::new, |run| format!(" (harness show {run})"));
        let _ = writeln!(out, "    {}{show}", alike.title());
        for detail in alike.details() {
            let _ = writeln!(out, "      {detail}");
        }
        for line in &alike.lines {
            let _ = writeln!(out, "      | {line}");
        }
        let _ = writeln!(out, "      {}", alike.command);
    }
    for note in search.notes().into_iter().filter(|note| shown_notes.insert(note.clone())) {
        let _ = writeln!(out, "    note: {note}");
    }
    out
}

/// A single failure at a moment may be a flake, unless the fault has damaged a file that it names.
fn what_windows_show(conclusion: &Conclusion) -> &'static str {
    if failing_windows(conclusion).all(|window| window.damage.is_some()) {
        "this is a bug, not a flake"
    } else if failing_windows(conclusion).any(|window| window.also_passed) {
        "the same moment both passed and failed"
    } else {
        "repeat a failing window to tell a bug from a flake"
    }
}

fn failing_windows(conclusion: &Conclusion) -> impl Iterator<Item = &Window> {
    conclusion.sweeps.iter().flat_map(|sweep| &sweep.windows).filter(|window| window.cause.is_some())
}

/// The windows of one range, each with the command that repeats it.
fn sweep_lines(sweep: &Sweep) -> String {
    let mut out = format!("  {}:\n", sweep.title());
    for window in sweep.windows.iter().take(WINDOWS_SHOWN) {
        let failed_run = window.runs.first().filter(|_| window.cause.is_some());
        let show = failed_run.map_or_else(String::new, |run| format!(" (harness show {run})"));
        let _ = writeln!(out, "    {}{show}", window.describe());
        let _ = writeln!(out, "      {}", window.command);
    }

    if sweep.windows.len() > WINDOWS_SHOWN {
        let _ = writeln!(out, "    and {} more (see --json)", sweep.windows.len() - WINDOWS_SHOWN);
    }
    out
}

/// The severity as reports name it.
fn severity_word(severity: Severity) -> &'static str {
    match severity {
        Severity::None => "none",
        Severity::Low => "low",
        Severity::Medium => "medium",
        Severity::High => "high",
        Severity::Critical => "critical",
    }
}

/// `2 of 7 runs failed`, `15 runs`.
fn describe_tally(runs: u64, failures: u64) -> String {
    let runs = count_of(runs, "run");
    if failures == 0 { runs } else { format!("{failures} of {runs} failed") }
}

/// `the true rate is 3 to 38 % (95 % confidence)`.
fn interval(conclusion: &Conclusion) -> String {
    let low = conclusion.interval.low;
    let high = conclusion.interval.high;
    let rate = if low <= 0.0 {
        format!("under {}", percent(high))
    } else if high >= 1.0 {
        format!("over {}", percent(low))
    } else {
        format!("{} to {}", percent(low).trim_end_matches(" %"), percent(high))
    };
    format!("the true rate is {rate} ({} confidence)", percent(CONFIDENCE))
}

impl Conclusion {
    /// Renders the conclusion as text: the sentence, the failures by kind, and the tries that were set aside.
    #[must_use]
    pub fn render(&self) -> String {
        let severity = self.severity.map_or("unknown", severity_word);
        let mut out = format!("{}: {}\n", self.test, self.sentence);
        if let Some(k3s) = &self.k3s {
            let _ = writeln!(out, "  k3s: {k3s}");
        }
        let _ = writeln!(out, "  severity: {severity}");

        out.extend(self.sweeps.iter().map(sweep_lines));
        if !self.sweeps.is_empty() {
            let _ = writeln!(out, "  note: {TIMING_NOTE}");
        }

        let mut shown_notes = HashSet::new();
        out.extend(self.recordings.iter().map(|search| state_lines(search, &mut shown_notes)));
        out.extend(self.missing_recordings.iter().map(|why| format!("  {why}\n")));

        let is_listed = |run: &String| {
            failing_windows(self).any(|window| window.runs.contains(run))
                || self.recordings.iter().any(|search| search.runs.contains(run))
        };
        for kind in self.failures.iter().filter(|kind| !kind.runs.first().is_some_and(is_listed)) {
            let _ = writeln!(out, "  failed {}", line(kind));
        }
        for kind in &self.others {
            let _ = writeln!(out, "  set aside {}", line(kind));
        }
        if self.missed > 0 {
            let _ = writeln!(out, "  {} missed: the fault tested nothing", count_of(self.missed, "attempt"));
        }
        if self.unknown > 0 {
            let _ = writeln!(out, "  {} produced no test result", count_of(self.unknown, "attempt"));
        }
        if self.not_counted > 0 {
            let why = match self.decision {
                Some(Decision::Undecided) => "an earlier attempt has no result",
                _ => "the campaign had already reached a conclusion",
            };
            let _ = writeln!(out, "  {} more not counted: {why}", self.not_counted);
        }
        out
    }
}

/// `3 times: FM-1 … (attempts 2, 4, 6; harness show 2026…)`.
fn line(kind: &FailureKind) -> String {
    let times = if kind.count == 1 { "once".to_owned() } else { format!("{} times", kind.count) };
    let numbers: Vec<String> = kind.attempts.iter().take(ATTEMPTS_SHOWN).map(ToString::to_string).collect();
    let more = if kind.attempts.len() > ATTEMPTS_SHOWN { ", …" } else { "" };
    let noun = if kind.attempts.len() == 1 { "attempt" } else { "attempts" };
    let run = kind.runs.first().map_or_else(String::new, |run| format!("; harness show {run}"));
    format!("{times}: {} ({noun} {}{more}{run})", kind.words, numbers.join(", "))
}
