//! Finds where in a sequence of test outcomes the failure rate changed (change point detection).
//!
//! The method and its constants come from LUCI, Chromium's test analysis (`analysis/internal/changepoints/bayesian` in
//! luci-go). A sequence is split where two rates explain it so much better than one that this outweighs the low prior
//! of a change. Each part is then split recursively.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::stats::Tally;

/// Maximum number of outcomes analysed. Only the latest are used from a longer sequence.
pub const OUTCOMES_MAX: usize = 100_000;

/// The prior probability of a change at any one position.
const CHANGE_PRIOR: f64 = 0.0001;

/// The prior distribution of failure rates, a beta distribution: most tests hardly ever fail, a few always do.
const FAILURES_PRIOR: f64 = 0.05;
const PASSES_PRIOR: f64 = 0.5;

/// The probability mass in each tail, which gives a 99 % interval for the change.
const TAIL: f64 = 0.005;

/// Maximum rounds of splitting. Each round visits every outcome once, so this bounds the work.
const SPLITS_MAX: u32 = 64;

/// A point at which the failure rate changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// The most likely zero-based index of the first outcome with the new rate.
    pub at: usize,
    /// The earliest plausible index.
    pub first: usize,
    /// The latest plausible index. The change is in `first..=last` with a probability of 99 %.
    pub last: usize,
    /// The outcomes since the previous change, or since the start.
    pub before: Tally,
    /// The outcomes up to the next change, or to the end.
    pub after: Tally,
}

/// Finds the points at which the failure rate changed. Outcomes are in chronological order, and `true` is a failure.
///
/// A single failure is not a change, but three in a row after thirty passes are.
///
/// Only the latest [`OUTCOMES_MAX`] outcomes are analysed, each at most about 64 times. With more changes than that,
/// some may be missed.
#[must_use]
pub fn changes(failed: &[bool]) -> Vec<Change> {
    let left_out = failed.len().saturating_sub(OUTCOMES_MAX);
    let history = History::new(&failed[left_out..]);
    let places = history.confirmed(&history.candidates());
    let ends = || places.iter().map(|place| place.at);
    let starts = std::iter::once(0).chain(ends());
    let next = ends().skip(1).chain([history.len()]);
    places
        .iter()
        .zip(starts.zip(next))
        .map(|(place, (start, next))| Change {
            at: place.at + left_out,
            first: place.first + left_out,
            last: place.last + left_out,
            before: history.tally(start..place.at),
            after: history.tally(place.at..next),
        })
        .collect()
}

/// The outcomes as running sums, from which the likelihood of any part of them can be computed quickly.
struct History {
    /// The number of failures before each place; the last entry counts all of them.
    failures_before: Vec<usize>,
    /// Logarithms of rising factorials, `a (a + 1) … (a + n - 1)` for every n. The likelihood of a part under a beta
    /// distribution of rates is made of three of them.
    of_failures: Vec<f64>,
    of_passes: Vec<f64>,
    of_runs: Vec<f64>,
}

/// A change: its most likely index and its interval.
struct ChangePoint {
    at: usize,
    first: usize,
    last: usize,
}

impl History {
    fn new(failed: &[bool]) -> Self {
        let sums = failed.iter().scan(0, |sum, failed| {
            *sum += usize::from(*failed);
            Some(*sum)
        });
        let rising = |start: f64| -> Vec<f64> {
            let sums = (0..failed.len()).scan(0.0, |sum, step| {
                *sum += (start + step as f64).ln();
                Some(*sum)
            });
            std::iter::once(0.0).chain(sums).collect()
        };
        Self {
            failures_before: std::iter::once(0).chain(sums).collect(),
            of_failures: rising(FAILURES_PRIOR),
            of_passes: rising(PASSES_PRIOR),
            of_runs: rising(FAILURES_PRIOR + PASSES_PRIOR),
        }
    }

    fn len(&self) -> usize {
        self.failures_before.len() - 1
    }

    fn tally(&self, part: Range<usize>) -> Tally {
        let failures = self.failures_before[part.end] - self.failures_before[part.start];
        Tally { runs: part.len() as u64, failures: failures as u64 }
    }

    /// The log-likelihood of these outcomes under a single unknown rate.
    fn log_likelihood(&self, start: usize, end: usize) -> f64 {
        let (runs, failures) = (end - start, self.failures_before[end] - self.failures_before[start]);
        self.of_failures[failures] + self.of_passes[runs - failures] - self.of_runs[runs]
    }

    /// For each index in a part except the first, the log-likelihood ratio of a change there against no change.
    fn gains(&self, part: &Range<usize>) -> impl Iterator<Item = (usize, f64)> {
        let (start, end) = (part.start, part.end);
        let unchanged = self.log_likelihood(start, end);
        (start + 1..end).map(move |at| (at, self.log_likelihood(start, at) + self.log_likelihood(at, end) - unchanged))
    }

    /// The most likely index of a change, if there is one.
    fn split(&self, part: &Range<usize>) -> Option<usize> {
        let (at, gain) = self.gains(part).max_by(|one, other| one.1.total_cmp(&other.1))?;
        (gain + CHANGE_PRIOR.ln() > 0.0).then_some(at)
    }

    /// Splits the outcomes until no part has a change.
    fn candidates(&self) -> Vec<usize> {
        let mut found = Vec::new();
        let mut parts: Vec<Range<usize>> = std::iter::once(0..self.len()).collect();
        for _ in 0..SPLITS_MAX {
            let mut smaller = Vec::new();
            for part in parts {
                if let Some(at) = self.split(&part) {
                    found.push(at);
                    smaller.extend([part.start..at, at..part.end]);
                }
            }
            parts = smaller;
        }
        found.sort_unstable();
        found
    }

    /// Checks each candidate again between its neighbours. The first candidates were found before the others were
    /// known: some of them move, and some are dropped because their neighbours explain the outcomes.
    fn confirmed(&self, candidates: &[usize]) -> Vec<ChangePoint> {
        let mut places: Vec<ChangePoint> = Vec::new();
        for index in 0..candidates.len() {
            let start = places.last().map_or(0, |place| place.at);
            let part = start..candidates.get(index + 1).copied().unwrap_or(self.len());
            if let Some(at) = self.split(&part) {
                places.push(self.place(at, &part));
            }
        }
        places
    }

    /// Computes the interval of a change from the likelihood at each index of the part.
    fn place(&self, at: usize, part: &Range<usize>) -> ChangePoint {
        let likeliest = self.log_likelihood(part.start, at) + self.log_likelihood(at, part.end)
            - self.log_likelihood(part.start, part.end);
        let weights = || self.gains(part).map(|(place, gain)| (place, (gain - likeliest).exp()));
        let all: f64 = weights().map(|(_, weight)| weight).sum();
        let (mut first, mut last, mut sum) = (at, at, 0.0);
        for (place, weight) in weights() {
            let before = sum;
            sum += weight;
            // Skip indices that are entirely within a tail.
            if sum > TAIL * all && before < (1.0 - TAIL) * all {
                (first, last) = (first.min(place), last.max(place));
            }
        }
        ChangePoint { at, first, last }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Random outcomes for parts that are given by their length and failure rate.
    fn outcomes(parts: &[(usize, f64)], seed: u64) -> Vec<bool> {
        let mut random = fastrand::Rng::with_seed(seed);
        let rates = parts.iter().flat_map(|(runs, rate)| std::iter::repeat_n(*rate, *runs));
        rates.map(|rate| random.f64() < rate).collect()
    }

    fn places(parts: &[(usize, f64)]) -> Vec<usize> {
        changes(&outcomes(parts, 0)).iter().map(|change| change.at).collect()
    }

    #[test]
    fn finds_the_start_and_end_of_a_regression() {
        let found = changes(&outcomes(&[(300, 0.0), (10, 1.0), (50, 0.0)], 0));
        let (good, bad, again) =
            (Tally { runs: 300, failures: 0 }, Tally { runs: 10, failures: 10 }, Tally { runs: 50, failures: 0 });
        assert_eq!(
            found,
            [
                Change { at: 300, first: 298, last: 300, before: good, after: bad },
                Change { at: 310, first: 310, last: 312, before: bad, after: again },
            ]
        );
    }

    #[test]
    fn only_consecutive_failures_are_a_change() {
        assert!(places(&[(1000, 0.0), (1, 1.0)]).is_empty());
        assert!(places(&[(30, 0.0), (2, 1.0)]).is_empty());
        assert_eq!(places(&[(30, 0.0), (3, 1.0)]), [30]);
        assert!(places(&[(10, 0.0), (5, 1.0)]).is_empty());
        assert_eq!(places(&[(10, 0.0), (6, 1.0)]), [10]);
        assert!(places(&[]).is_empty());
    }

    #[test]
    fn change_explained_by_its_neighbours_is_dropped() {
        let parts = [(11, 0.0), (19, 1.0), (11, 0.0), (3, 1.0), (19, 0.0)];
        assert_eq!(History::new(&outcomes(&parts, 0)).candidates(), [11, 30, 44]);
        assert_eq!(places(&parts), [11, 30]);
    }

    #[test]
    fn a_steady_rate_has_no_changes() {
        for rate in [0.01, 0.1, 0.5] {
            let wrong = (0..100).filter(|seed| !changes(&outcomes(&[(1000, rate)], *seed)).is_empty()).count();
            assert!(wrong <= 1, "{rate}: {wrong} of 100");
        }
    }

    #[test]
    fn interval_contains_the_true_change() {
        let found: Vec<_> = (0..300).map(|seed| changes(&outcomes(&[(100, 0.02), (100, 0.5)], seed))).collect();
        let held = found.iter().filter(|found| found.iter().any(|change| (change.first..=change.last).contains(&100)));
        let held = held.count();
        // 99 % of 300 are 297, give or take 2.
        assert!(held >= 291, "{held} of 300");
    }

    #[test]
    fn only_the_latest_outcomes_count() {
        let found = changes(&outcomes(&[(OUTCOMES_MAX, 0.0), (100, 1.0)], 0));
        assert_eq!((found.len(), found[0].at), (1, OUTCOMES_MAX));
        assert_eq!(found[0].before, Tally { runs: OUTCOMES_MAX as u64 - 100, failures: 0 });
    }
}
