//! Failures out of a number of runs, and confidence intervals for the true failure rate.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use statrs::function::beta::beta_reg;
use statrs::function::erf::erfc_inv;

/// Maximum number of runs used in intervals and comparisons. A larger tally is scaled down to this size at the same
/// rate, which can only make the result more conservative.
pub const RUNS_MAX: u64 = 10_000_000;

/// Steps of the binary search for a rate, which is then known to 18 decimals.
const HALVINGS: u32 = 60;

/// Failures out of runs.
///
/// If there are more failures than runs, every run counts as failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Tally {
    /// Number of runs, including failed ones.
    pub runs: u64,
    /// Runs that failed.
    pub failures: u64,
}

/// A confidence interval for a rate, within 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Interval {
    /// The lower bound.
    pub low: f64,
    /// The upper bound.
    pub high: f64,
}

impl Interval {
    /// The interval that rules out no rate.
    const WHOLE: Self = Self { low: 0.0, high: 1.0 };
}

impl Tally {
    /// Counts one more run.
    pub fn observe(&mut self, failed: bool) {
        self.runs = self.runs.saturating_add(1);
        self.failures = self.failures.saturating_add(u64::from(failed));
    }

    /// The fraction of runs that failed, from 0 to 1, or `None` if there are no runs.
    #[must_use]
    pub fn rate(self) -> Option<f64> {
        (self.runs > 0).then(|| self.failures.min(self.runs) as f64 / self.runs as f64)
    }

    /// The Wilson score interval. Its coverage matches `confidence` on average over all rates, and it is narrower than
    /// [`exact`](Self::exact). Use it for display next to a rate.
    ///
    /// `confidence` is between 0 and 1, such as 0.95. With no runs or an invalid confidence, returns 0 to 1.
    #[must_use]
    pub fn wilson(self, confidence: f64) -> Interval {
        let Some((tally, error)) = self.with_error(confidence) else { return Interval::WHOLE };
        let (runs, failures) = (tally.runs as f64, tally.failures as f64);
        let rate = failures / runs;
        // The normal distribution's two-sided quantile, 1.96 for 95 %.
        let z = std::f64::consts::SQRT_2 * erfc_inv(error);
        let pull = z * z / runs;
        let centre = (rate + pull / 2.0) / (1.0 + pull);
        let half = (pull * (rate * (1.0 - rate) + pull / 4.0)).sqrt() / (1.0 + pull);
        Interval {
            low: if tally.failures == 0 { 0.0 } else { (centre - half).max(0.0) },
            high: if tally.failures == tally.runs { 1.0 } else { (centre + half).min(1.0) },
        }
    }

    /// The exact Clopper-Pearson interval. Its coverage is at least `confidence` for every true rate. Use it when the
    /// confidence must be guaranteed.
    ///
    /// `confidence` is between 0 and 1, such as 0.95. With no runs or an invalid confidence, returns 0 to 1.
    #[must_use]
    pub fn exact(self, confidence: f64) -> Interval {
        let Some((tally, error)) = self.with_error(confidence) else { return Interval::WHOLE };
        let (runs, failures) = (tally.runs as f64, tally.failures as f64);
        // The interval always holds the observed rate. Each bound is sought on its own side of it, because with millions
        // of runs, `beta_reg` is too imprecise near that rate to keep the bounds in order.
        let rate = failures / runs;
        Interval {
            // The rate at which this many failures or more have a probability of half the error.
            low: if tally.failures == 0 {
                0.0
            } else {
                beta_quantile(failures, runs - failures + 1.0, error / 2.0, 0.0..=rate)
            },
            // The rate at which this many failures or fewer have that probability.
            high: if tally.failures == tally.runs {
                1.0
            } else {
                beta_quantile(failures + 1.0, runs - failures, 1.0 - error / 2.0, rate..=1.0)
            },
        }
    }

    /// The same tally with at most [`RUNS_MAX`] runs, and no more failures than runs.
    pub(crate) fn bounded(self) -> Self {
        let failures = self.failures.min(self.runs);
        if self.runs <= RUNS_MAX {
            return Self { runs: self.runs, failures };
        }
        let scaled = (failures as f64 / self.runs as f64 * RUNS_MAX as f64).round();
        Self { runs: RUNS_MAX, failures: scaled as u64 }
    }

    /// The bounded tally and the error probability, or `None` if there are no runs or the confidence is invalid.
    fn with_error(self, confidence: f64) -> Option<(Self, f64)> {
        let error = 1.0 - confidence;
        (self.runs > 0 && error > 0.0 && error < 1.0).then(|| (self.bounded(), error))
    }
}

/// The quantile of a beta distribution at `share`, which is known to lie in `range`. The library's version searches in
/// an unbounded loop.
fn beta_quantile(a: f64, b: f64, share: f64, range: RangeInclusive<f64>) -> f64 {
    let (mut low, mut high) = range.into_inner();
    for _ in 0..HALVINGS {
        let middle = f64::midpoint(low, high);
        if beta_reg(a, b, middle) < share {
            low = middle;
        } else {
            high = middle;
        }
    }
    f64::midpoint(low, high)
}

#[cfg(test)]
mod tests {
    use statrs::function::factorial::ln_binomial;

    use super::*;

    fn close(found: Interval, low: f64, high: f64) {
        assert!((found.low - low).abs() < 0.000_05 && (found.high - high).abs() < 0.000_05, "{found:?}: {low} {high}");
    }

    /// Newcombe, "Two-sided confidence intervals for the single proportion", Statistics in Medicine 17 (1998), table I,
    /// methods 3 and 5.
    #[test]
    fn intervals_are_the_published_ones() {
        let cases = [
            (263, 81, (0.2553, 0.3662), (0.2527, 0.3676)),
            (148, 15, (0.0624, 0.1605), (0.0578, 0.1617)),
            (20, 0, (0.0, 0.1611), (0.0, 0.1684)),
            (29, 1, (0.0061, 0.1718), (0.0009, 0.1776)),
        ];
        for (runs, failures, wilson, exact) in cases {
            let tally = Tally { runs, failures };
            close(tally.wilson(0.95), wilson.0, wilson.1);
            close(tally.exact(0.95), exact.0, exact.1);
            let passes = Tally { runs, failures: runs - failures };
            close(passes.wilson(0.95), 1.0 - wilson.1, 1.0 - wilson.0);
            close(passes.exact(0.95), 1.0 - exact.1, 1.0 - exact.0);
        }
    }

    #[test]
    fn few_passes_do_not_rule_out_a_flake() {
        // After 29 passes, the one-sided upper bound of the rate is a little less than 10 %.
        assert!(Tally { runs: 28, failures: 0 }.exact(0.9).high > 0.1);
        assert!(Tally { runs: 29, failures: 0 }.exact(0.9).high < 0.1);
    }

    #[test]
    fn without_runs_or_a_confidence_nothing_is_ruled_out() {
        assert_eq!(Tally::default().rate(), None);
        assert_eq!(Tally::default().exact(0.95), Interval::WHOLE);
        let tally = Tally { runs: 10, failures: 3 };
        for confidence in [f64::NAN, f64::INFINITY, -1.0, 0.0, 1.0, 95.0] {
            assert_eq!(tally.wilson(confidence), Interval::WHOLE, "{confidence}");
            assert_eq!(tally.exact(confidence), Interval::WHOLE, "{confidence}");
        }
    }

    #[test]
    fn counts_beyond_the_bound_keep_their_rate() {
        let tally = Tally { runs: u64::MAX, failures: u64::MAX / 4 };
        assert_eq!(tally.exact(0.95), Tally { runs: RUNS_MAX, failures: RUNS_MAX / 4 }.exact(0.95));
        assert_eq!(Tally { runs: 3, failures: 5 }.rate(), Some(1.0));
    }

    #[test]
    fn a_narrow_interval_of_many_runs_holds_the_observed_rate() {
        for failures in [1, 213_777, 5_000_000, 9_786_223, RUNS_MAX - 1] {
            let tally = Tally { runs: RUNS_MAX, failures };
            let rate = tally.rate().unwrap();
            for confidence in [1e-12, 0.000_046, 0.01] {
                let interval = tally.exact(confidence);
                assert!(interval.low <= rate && rate <= interval.high, "{interval:?} without {rate} at {confidence}");
            }
        }
    }

    #[test]
    fn with_many_runs_both_intervals_agree() {
        for failures in [213_777, 5_000_000, 9_786_223] {
            let tally = Tally { runs: RUNS_MAX, failures };
            for confidence in [0.5, 0.8, 0.95, 0.999] {
                let (exact, wilson) = (tally.exact(confidence), tally.wilson(confidence));
                let distance = (exact.low - wilson.low).abs() + (exact.high - wilson.high).abs();
                assert!(distance < (wilson.high - wilson.low) / 100.0, "{exact:?} and {wilson:?} at {confidence}");
            }
        }
    }

    /// The probability that the interval holds the true rate, as a sum over all possible numbers of failures; nothing
    /// is drawn at random.
    fn coverage(runs: u64, rate: f64, intervals: &[Interval]) -> f64 {
        let likely = |failures: u64| {
            (ln_binomial(runs, failures) + failures as f64 * rate.ln() + (runs - failures) as f64 * (-rate).ln_1p())
                .exp()
        };
        (0..=runs)
            .zip(intervals)
            .filter(|(_, interval)| interval.low <= rate && rate <= interval.high)
            .map(|(failures, _)| likely(failures))
            .sum()
    }

    #[test]
    fn intervals_have_their_nominal_coverage() {
        for runs in [5, 15, 40, 100] {
            let of = |interval: fn(Tally, f64) -> Interval| -> Vec<f64> {
                let intervals: Vec<_> = (0..=runs).map(|failures| interval(Tally { runs, failures }, 0.95)).collect();
                (1..1000).map(|rate| coverage(runs, f64::from(rate) / 1000.0, &intervals)).collect()
            };
            let least = of(Tally::exact).into_iter().fold(1.0, f64::min);
            assert!(least >= 0.95, "exact, {runs} runs: {least}");
            let wilson = of(Tally::wilson);
            let mean = wilson.iter().sum::<f64>() / wilson.len() as f64;
            assert!((0.945..0.965).contains(&mean), "Wilson, {runs} runs: {mean} on average");
            // Its coverage is known to be lower for some rates near 0 and 1: Brown, Cai and DasGupta, Statistical
            // Science 16 (2001).
            let least = wilson.into_iter().fold(1.0, f64::min);
            assert!(least >= 0.83, "Wilson, {runs} runs: {least}");
        }
    }
}
