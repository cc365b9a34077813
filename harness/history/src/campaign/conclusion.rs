//! Concludes from all attempts of one test how often it fails, and whether it is sound or flaky.

use std::collections::BTreeMap;

use record::recording::Recording;
use record::state_search::StateSearch;
use record::sweep::{Sweep, kind_of};
use serde::{Deserialize, Serialize};
use support::stats::{Decision, Hypotheses, Interval, Sequential, Severity, SeverityLimits, Tally};

use crate::campaign::attempt::{AttemptResult, End, Try};
use crate::campaign::render;

/// The confidence of a rate's interval.
pub(crate) const CONFIDENCE: f64 = 0.95;
/// Maximum number of runs listed per kind of failure.
const RUNS_NAMED_MAX: usize = 20;
/// Minimum number of environment failures that count as an outage.
const OUTAGE_FAILURES_MIN: u64 = 6;

/// When a campaign stops.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Goal {
    /// After this many attempts.
    Runs(u32),
    /// Once it is decided whether the test is sound or flaky.
    Confidence(Hypotheses),
}

/// The rules for reaching a conclusion.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Rules {
    /// When to stop.
    pub goal: Goal,
    /// The maximum number of reruns of an attempt after the environment or the harness failed.
    pub reruns_max: u32,
    /// The failure rate at which each severity starts.
    pub severity: SeverityLimits,
}

/// What the attempts show about a test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Conclusion {
    /// The test.
    pub test: String,
    /// The conclusion in one sentence.
    pub sentence: String,
    /// A description of the k3s that was tested; absent for a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub k3s: Option<String>,
    /// The attempts with a result, and how many of them failed.
    pub tally: Tally,
    /// The 95 % confidence interval of the failure rate.
    pub interval: Interval,
    /// The severity of the failure rate; absent if no attempt has a result.
    pub severity: Option<Severity>,
    /// Whether the test is sound or flaky, if the goal was to decide that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision: Option<Decision>,
    /// Whether the campaign reached its goal.
    pub reached: bool,
    /// Tries that failed because of the environment or the harness.
    pub set_aside: u32,
    /// Attempts in which nothing failed, but a fault has tested nothing.
    #[serde(default)]
    pub missed: u32,
    /// Other attempts in which no try has a result.
    pub unknown: u32,
    /// Attempts that do not count because they came after the decision, or after an unfinished attempt.
    pub not_counted: u32,
    /// The failures by kind, the most frequent first.
    pub failures: Vec<FailureKind>,
    /// The tries that were set aside, by kind.
    pub others: Vec<FailureKind>,
    /// The outcomes by moment and cause, for each fault with a range.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sweeps: Vec<Sweep>,
    /// The outcomes by cause, for each recording.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recordings: Vec<StateSearch>,
    /// The recordings that could not be made, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_recordings: Vec<String>,
}

/// What a search for power cuts has recorded.
#[derive(Debug, Default)]
pub struct Recordings {
    pub made: Vec<Recording>,
    /// For each that could not be made, a line that says so.
    pub missing: Vec<String>,
}

impl Conclusion {
    /// Adds what the attempts of a search do not show: recordings without a tried state, or without any change.
    #[must_use]
    pub fn with_recordings(mut self, Recordings { made, missing }: Recordings, rules: &Rules) -> Self {
        for recording in &made {
            if self.recordings.iter().all(|search| search.recording != recording.id) {
                self.recordings.push(StateSearch::untried(recording));
            }
        }
        self.recordings.sort_by_key(|search| search.order);
        self.missing_recordings = missing;
        self.sentence = render::sentence(&self, rules);

        if !made.is_empty() && made.iter().all(Recording::changes_nothing) && !self.fails() {
            self.reached = false;
            self.sentence = "inconclusive: the recorded operation changed nothing on the disk".to_owned();
        }
        self
    }

    /// Whether the test fails: it was judged flaky if the goal was a decision, or failed at least once if the goal was
    /// a number of attempts.
    #[must_use]
    pub fn fails(&self) -> bool {
        self.decision.map_or(self.tally.failures > 0, |decision| decision == Decision::Flaky)
    }

    /// Whether environment failures left too few results to judge the test.
    #[must_use]
    pub fn lacks_results(&self) -> bool {
        let set_aside = u64::from(self.set_aside);
        let results = self.tally.runs + u64::from(self.not_counted);
        is_outage(set_aside, results) || (set_aside > 0 && results == 0)
    }
}

/// Whether so many tries were set aside, relative to those that passed or failed, that the environment must be fixed
/// first.
#[must_use]
pub const fn is_outage(set_aside: u64, results: u64) -> bool {
    set_aside >= OUTAGE_FAILURES_MIN && set_aside > results
}

/// A group of similar failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FailureKind {
    /// The failure mode or look-alike; absent if none explains them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// The message of the first failure.
    pub words: String,
    /// The number of failures.
    pub count: u32,
    /// The numbers of the attempts that failed this way.
    pub attempts: Vec<u32>,
    /// Ids of runs to inspect.
    pub runs: Vec<String>,
}

/// Draws a conclusion from the attempts of one test. They count in the order of their numbers, regardless of the order
/// of arrival.
///
/// For [`Goal::Confidence`], an attempt counts only when all attempts before it have ended: otherwise quick failures
/// would weigh more than they should.
#[must_use]
pub fn conclude(test: &str, results: &[AttemptResult], rules: &Rules) -> Conclusion {
    conclude_from(test, results, rules, true)
}

/// Like [`conclude`], for a campaign that was stopped early. The attempts that it interrupted could have ended either
/// way, so they are treated as still running and later attempts do not count.
#[must_use]
pub fn conclude_early(test: &str, results: &[AttemptResult], rules: &Rules) -> Conclusion {
    conclude_from(test, results, rules, false)
}

fn conclude_from(test: &str, results: &[AttemptResult], rules: &Rules, interrupted_are_over: bool) -> Conclusion {
    let mut results: Vec<&AttemptResult> = results.iter().filter(|result| result.unit.test == test).collect();
    results.sort_by_key(|result| result.unit.number);
    let counted = match rules.goal {
        Goal::Runs(_) => results.as_slice(),
        Goal::Confidence(_) => finished_prefix(&results, rules.reruns_max, interrupted_are_over),
    };
    let mut sequential = match rules.goal {
        Goal::Runs(_) => None,
        Goal::Confidence(hypotheses) => Some(Sequential::new(hypotheses)),
    };

    let mut tally = Tally::default();
    let mut not_counted = 0_u32;
    let mut failed = Vec::new();
    for result in counted {
        let Some(counted_try) = result.counted_try() else { continue };
        if sequential.as_ref().is_some_and(|test| test.decision() != Decision::Undecided) {
            not_counted += 1;
            continue;
        }
        let is_failure = counted_try.end == End::Failed;
        tally.observe(is_failure);
        if let Some(sequential) = &mut sequential {
            sequential.observe(is_failure);
        }
        if is_failure {
            failed.push((result.unit.number, counted_try));
        }
    }

    let rest = &results[counted.len()..];
    not_counted += count(rest.iter().filter(|result| result.failed().is_some()));
    let set_aside: Vec<(u32, &Try)> = results
        .iter()
        .flat_map(|result| result.tries.iter().map(|one| (result.unit.number, one)))
        .filter(|(_, one)| one.end == End::SetAside)
        .collect();
    let decision = sequential.map(|test| test.decision());
    let missed = count(results.iter().filter(|result| result.is_missed()));
    let ended_tries = counted.iter().filter_map(|result| result.counted_try().or(result.tries.last()));
    let samples = ended_tries.filter_map(|one| one.moment.as_deref());

    let mut conclusion = Conclusion {
        test: test.to_owned(),
        sentence: String::new(),
        k3s: results.iter().flat_map(|result| &result.tries).find_map(|one| one.k3s.clone()),
        tally,
        interval: tally.exact(CONFIDENCE),
        severity: (tally.runs > 0).then(|| rules.severity.of(tally)),
        decision,
        reached: match (rules.goal, decision) {
            (Goal::Runs(wanted), _) => tally.runs > 0 && tally.runs + u64::from(missed) >= u64::from(wanted),
            (_, decision) => decision.is_some_and(|decision| decision != Decision::Undecided),
        },
        set_aside: count(set_aside.iter()),
        missed,
        unknown: count(results.iter().filter(|result| result.failed().is_none() && !result.is_missed())),
        not_counted,
        failures: group_by_kind(&failed),
        others: group_by_kind(&set_aside),
        sweeps: Sweep::group(samples),
        recordings: StateSearch::group(counted.iter().filter_map(|result| result.counted_try()?.state.as_deref())),
        missing_recordings: Vec::new(),
    };
    conclusion.sentence = render::sentence(&conclusion, rules);
    conclusion
}

/// Returns the attempts before the first one that is missing or may still be rerun. An interrupted attempt counts as
/// finished if `interrupted_are_over` is set.
fn finished_prefix<'a>(
    results: &'a [&'a AttemptResult],
    reruns_max: u32,
    interrupted_are_over: bool,
) -> &'a [&'a AttemptResult] {
    let mut wanted = 1;
    let ended = results.iter().take_while(|result| {
        let is_next = result.unit.number == wanted;
        wanted += 1;
        let is_abandoned = || {
            let is_interrupted = result.tries.last().is_some_and(|one| one.end == End::Interrupted);
            let set_aside = count(result.tries.iter().filter(|one| one.end == End::SetAside));
            (is_interrupted && interrupted_are_over) || set_aside > reruns_max
        };
        is_next && (result.failed().is_some() || result.is_missed() || is_abandoned())
    });
    let length = ended.count();
    &results[..length]
}

fn count(of: impl Iterator) -> u32 {
    u32::try_from(of.count()).unwrap_or(u32::MAX)
}

/// Groups failures by their mode, and those without one by their message, ignoring any numbers in it. Failures in windows
/// are grouped apart, by their cause.
fn group_by_kind(failures: &[(u32, &Try)]) -> Vec<FailureKind> {
    let mut kinds: BTreeMap<(Option<&str>, String, bool), FailureKind> = BTreeMap::new();
    for (number, failure) in failures {
        let mode = failure.mode.as_deref();
        let cause = failure.cause_after_fault();
        let words = cause.unwrap_or(&failure.words);
        let detail = if mode.is_some() && cause.is_none() { String::new() } else { kind_of(words, failure.damage()) };
        let key = (mode, detail, cause.is_some());

        let kind = kinds.entry(key).or_insert_with(|| FailureKind {
            mode: failure.mode.clone(),
            words: words.to_owned(),
            count: 0,
            attempts: Vec::new(),
            runs: Vec::new(),
        });
        kind.count += 1;
        if !kind.attempts.contains(number) {
            kind.attempts.push(*number);
        }
        if kind.runs.len() < RUNS_NAMED_MAX {
            kind.runs.extend(failure.run.clone());
        }
    }
    let mut kinds: Vec<FailureKind> = kinds.into_values().collect();
    kinds.sort_by_key(|kind| std::cmp::Reverse(kind.count));
    kinds
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::campaign::attempt::{PlannedAttempt, seed_of};

    fn result(number: u32, ends: &[End]) -> AttemptResult {
        let tries = ends.iter().map(|end| Try {
            run: Some(format!("r{number}")),
            end: *end,
            mode: (*end == End::SetAside).then(|| "FM-5".to_owned()),
            k3s: (*end == End::Passed).then(|| "stand-in (NOT real k3s)".to_owned()),
            words: format!("failed after {number}.5 s"),
            elapsed_ms: 1000,
            moment: None,
            state: None,
        });
        AttemptResult {
            unit: PlannedAttempt { test: "smoke".to_owned(), number, seed: 0, position_ppm: None, state: None },
            tries: tries.collect(),
        }
    }

    fn rules(goal: Goal) -> Rules {
        Rules { goal, reruns_max: 2, severity: SeverityLimits::default() }
    }

    fn settle(results: &[AttemptResult]) -> Conclusion {
        conclude("smoke", results, &rules(Goal::Confidence(Hypotheses::default())))
    }

    #[test]
    fn fifteen_passes_are_sound_and_later_attempts_do_not_count() {
        let mut results: Vec<_> = (1..=14).map(|n| result(n, &[End::Passed])).collect();
        assert_eq!((settle(&results).decision, settle(&results).reached), (Some(Decision::Undecided), false));
        results.push(result(15, &[End::Passed]));
        results.push(result(16, &[End::Failed]));
        let conclusion = settle(&results);
        assert_eq!(
            (conclusion.decision, conclusion.tally.runs, conclusion.not_counted),
            (Some(Decision::Sound), 15, 1)
        );
        assert!(conclusion.render().contains("\n  k3s: stand-in (NOT real k3s)\n"), "{}", conclusion.render());
    }

    #[test]
    fn an_attempt_counts_when_all_before_it_have_ended() {
        // The fourth and fifth failed quickly; the third still runs.
        let mut results = vec![result(1, &[End::Passed]), result(2, &[End::Passed])];
        results.extend([result(4, &[End::Failed]), result(5, &[End::Failed])]);
        let conclusion = settle(&results);
        assert_eq!(
            (conclusion.decision, conclusion.tally.runs, conclusion.not_counted),
            (Some(Decision::Undecided), 2, 2)
        );
        results.push(result(3, &[End::Passed]));
        assert_eq!(settle(&results).decision, Some(Decision::Flaky));
    }

    #[test]
    fn environment_failures_are_excluded_from_the_rate() {
        let mut results: Vec<_> = (1..=14).map(|n| result(n, &[End::Passed])).collect();
        results[4] = result(5, &[End::SetAside, End::Passed]);
        // Attempt 7 used up its reruns without a result.
        results[6] = result(7, &[End::SetAside; 3]);
        results.extend([result(15, &[End::Passed]), result(16, &[End::Passed])]);
        let conclusion = settle(&results);
        assert_eq!((conclusion.decision, conclusion.tally), (Some(Decision::Sound), Tally { runs: 15, failures: 0 }));
        assert_eq!((conclusion.set_aside, conclusion.unknown, conclusion.others[0].count), (4, 1, 4));
        // Attempt 7 may still be tried again, so the attempts after it do not count yet.
        results[6] = result(7, &[End::SetAside; 2]);
        assert_eq!(settle(&results).tally.runs, 6);
    }

    #[test]
    fn a_missed_attempt_is_not_a_pass() {
        let some = conclude("smoke", &[result(1, &[End::Passed]), result(2, &[End::Missed])], &rules(Goal::Runs(2)));
        assert_eq!((some.tally.runs, some.missed, some.unknown, some.reached), (1, 1, 0, true));
        assert!(some.render().contains("1 attempt missed: the fault tested nothing"), "{}", some.render());

        let all = conclude("smoke", &[result(1, &[End::Missed])], &rules(Goal::Runs(1)));
        assert!(!all.reached);
        assert_eq!(all.sentence, "inconclusive: the fault tested nothing in 1 attempt");
    }

    #[test]
    fn interrupted_attempt_does_not_block_later_ones() {
        let mut results: Vec<_> = (1..=16).map(|n| result(n, &[End::Passed])).collect();
        results[4] = result(5, &[End::SetAside, End::Interrupted]);
        let conclusion = settle(&results);
        assert_eq!((conclusion.decision, conclusion.tally.runs, conclusion.unknown), (Some(Decision::Sound), 15, 1));
        // If the campaign itself interrupted the attempt, counting quick failures after it would bias the rate.
        let rules = rules(Goal::Confidence(Hypotheses::default()));
        let conclusion = conclude_early("smoke", &results, &rules);
        assert_eq!(
            (conclusion.decision, conclusion.tally.runs, conclusion.not_counted),
            (Some(Decision::Undecided), 4, 11)
        );
        let rendered = conclusion.render();
        assert!(rendered.contains("11 more not counted: an earlier attempt has no result"), "{rendered}");
    }

    #[test]
    fn failures_are_grouped_by_mode_and_then_by_message() {
        let results: Vec<_> =
            (1..=6).map(|n| result(n, &[if n % 2 == 0 { End::Failed } else { End::Passed }])).collect();
        let conclusion = conclude("smoke", &results, &rules(Goal::Runs(6)));
        assert_eq!((conclusion.tally, conclusion.reached), (Tally { runs: 6, failures: 3 }, true));
        assert_eq!(conclusion.failures.len(), 1);
        assert_eq!((conclusion.failures[0].count, &conclusion.failures[0].attempts[..]), (3, &[2, 4, 6][..]));
    }

    #[test]
    fn the_interval_holds_the_true_rate_of_a_test_that_fails_by_its_seed() {
        let held = (0..100).filter(|campaign| {
            let ends = (1..=30).map(|number| {
                let fails = seed_of(*campaign, number) % 10 < 4;
                result(number, &[if fails { End::Failed } else { End::Passed }])
            });
            let interval = conclude("smoke", &ends.collect::<Vec<_>>(), &rules(Goal::Runs(30))).interval;
            interval.low <= 0.4 && 0.4 <= interval.high
        });
        let held = held.count();
        assert!(held >= 95, "{held} of 100");
    }

    proptest! {
        #[test]
        fn the_order_of_arrival_does_not_matter(ends in prop::collection::vec(0..4_u8, 1..40), turn in any::<prop::sample::Index>()) {
            let end = |n: u8| [End::Passed, End::Failed, End::SetAside, End::Interrupted][usize::from(n)];
            let mut results: Vec<_> = (1..).zip(&ends).map(|(n, one)| result(n, &[end(*one)])).collect();
            for goal in [Goal::Runs(10), Goal::Confidence(Hypotheses::default())] {
                let first = conclude("smoke", &results, &rules(goal));
                let by = turn.index(results.len());
                results.rotate_left(by);
                prop_assert_eq!(&conclude("smoke", &results, &rules(goal)), &first);
                results.reverse();
                prop_assert_eq!(conclude("smoke", &results, &rules(goal)), first);
            }
        }
    }
}
