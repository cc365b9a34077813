//! Compares two failure rates: whether a test fails more often than before, and with what significance.

use serde::{Deserialize, Serialize};
use statrs::function::factorial::ln_binomial;

use crate::stats::Tally;

/// Maximum number of further runs that a comparison suggests. A difference that needs more is not worth settling.
pub const FURTHER_RUNS_MAX: u64 = 10_000;

/// Tolerance for rounding errors when rates are compared.
const ROUNDING: f64 = 1e-9;

/// The criteria for a significant difference.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, schemars::JsonSchema)]
pub struct Threshold {
    confidence: f64,
    least_effect: f64,
}

/// The confidence or the least effect is out of range.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
#[error(
    "expected a confidence between 0.5 and 1 and a minimum effect from 0 to 1, found {confidence} and {least_effect}"
)]
pub struct ThresholdError {
    confidence: f64,
    least_effect: f64,
}

/// The direction in which a failure rate changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Trend {
    /// The test fails more often.
    Worse,
    /// The test fails less often.
    Better,
    /// The difference is too small to matter, or may be chance.
    NoEvidence,
}

/// The comparison of a sample with its baseline.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Comparison {
    /// The direction of the change.
    pub trend: Trend,
    /// The one-sided p-value in the direction of the difference, or 1 if either side has no runs.
    pub p_value: f64,
    /// The sample's rate minus the baseline's, from -1 to 1, or 0 if either side has no runs.
    pub effect: f64,
    /// Approximate number of further runs that would settle the comparison at the sample's current rate, or 0 if it is
    /// settled. `None` if the difference is below the least effect, or if [`FURTHER_RUNS_MAX`] runs would not suffice
    /// because the baseline is too small.
    pub runs_to_settle: Option<u64>,
}

impl Threshold {
    /// `confidence` is the probability that an unchanged rate is not called worse, `least_effect` the smallest
    /// difference of rates that matters; both are from 0 to 1.
    ///
    /// # Errors
    /// Fails if the confidence is not between 0.5 and 1, or the least effect is not from 0 to 1.
    pub fn new(confidence: f64, least_effect: f64) -> Result<Self, ThresholdError> {
        if 0.5 < confidence && confidence < 1.0 && (0.0..=1.0).contains(&least_effect) {
            Ok(Self { confidence, least_effect })
        } else {
            Err(ThresholdError { confidence, least_effect })
        }
    }

    /// The probability that an unchanged rate is not called worse.
    #[must_use]
    pub fn confidence(&self) -> f64 {
        self.confidence
    }

    /// The smallest difference of rates that matters.
    #[must_use]
    pub fn least_effect(&self) -> f64 {
        self.least_effect
    }
}

impl Default for Threshold {
    /// 95 %, and 5 percentage points.
    fn default() -> Self {
        Self { confidence: 0.95, least_effect: 0.05 }
    }
}

/// Tests whether the sample fails more or less often than the baseline, with a one-sided Fisher's exact test.
///
/// A difference counts if it is at least the least effect and statistically significant. When many tests are compared,
/// some unchanged ones are reported as worse: up to one in twenty at 95 %.
#[must_use]
pub fn compare(baseline: Tally, sample: Tally, threshold: &Threshold) -> Comparison {
    let (baseline, sample) = (baseline.bounded(), sample.bounded());
    let (Some(before), Some(now)) = (baseline.rate(), sample.rate()) else {
        return Comparison { trend: Trend::NoEvidence, p_value: 1.0, effect: 0.0, runs_to_settle: None };
    };
    let effect = now - before;
    let worse = effect >= 0.0;
    let p_value = |sample| {
        if worse { upper_tail_probability(sample, baseline) } else { upper_tail_probability(baseline, sample) }
    };
    let is_significant = |sample| p_value(sample) <= 1.0 - threshold.confidence;
    let matters = effect.abs() > ROUNDING && effect.abs() + ROUNDING >= threshold.least_effect;
    let settled = matters && is_significant(sample);
    Comparison {
        trend: match (settled, worse) {
            (false, _) => Trend::NoEvidence,
            (true, true) => Trend::Worse,
            (true, false) => Trend::Better,
        },
        p_value: p_value(sample),
        effect,
        runs_to_settle: match (settled, matters) {
            (true, _) => Some(0),
            (false, true) => further_runs(|runs| is_significant(extended(sample, runs, worse))),
            (false, false) => None,
        },
    }
}

/// The sample after further runs at its present rate. The number of failures is rounded towards the baseline's rate, so
/// that rounding alone never settles a comparison.
fn extended(sample: Tally, further: u64, worse: bool) -> Tally {
    let runs = sample.runs + further;
    let share = u128::from(sample.failures) * u128::from(runs);
    let sample_runs = u128::from(sample.runs);
    let failures = if worse { share / sample_runs } else { share.div_ceil(sample_runs) };
    Tally { runs, failures: u64::try_from(failures).unwrap_or(runs) }
}

/// Finds a number of further runs that settles the comparison while one fewer does not.
fn further_runs(settles: impl Fn(u64) -> bool) -> Option<u64> {
    let (mut too_few, mut enough) = (0, 1);
    while !settles(enough) {
        if enough == FURTHER_RUNS_MAX {
            return None;
        }
        (too_few, enough) = (enough, (2 * enough).min(FURTHER_RUNS_MAX));
    }
    while enough - too_few > 1 {
        let middle = too_few.midpoint(enough);
        if settles(middle) {
            enough = middle;
        } else {
            too_few = middle;
        }
    }
    Some(enough)
}

/// The probability that `often` has at least as many failures as it has, if the failures of both sides were spread over
/// all runs by chance: the upper tail of the hypergeometric distribution.
///
/// The library function computes every term from scratch. Here each term is derived from the previous one, and the sum
/// stops once terms no longer change it, which takes a few thousand terms for millions of runs.
fn upper_tail_probability(often: Tally, seldom: Tally) -> f64 {
    let failures = often.failures + seldom.failures;
    let first = ln_binomial(often.runs, often.failures) + ln_binomial(seldom.runs, seldom.failures)
        - ln_binomial(often.runs + seldom.runs, failures);
    let (mut term, mut sum) = (first.exp(), 0.0);
    for moved in 0..=seldom.failures.min(often.runs - often.failures) {
        sum += term;
        if term <= sum * f64::EPSILON {
            break;
        }
        // The next term has one failure more in `often` and one fewer in `seldom`.
        let (here, there) = (often.failures + moved, seldom.failures - moved);
        term *= (often.runs - here) as f64 / (here + 1) as f64 * there as f64 / (seldom.runs - there + 1) as f64;
    }
    sum.min(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(failures: u64, runs: u64) -> Tally {
        Tally { runs, failures }
    }

    fn compared(baseline: Tally, sample: Tally) -> Comparison {
        compare(baseline, sample, &Threshold::default())
    }

    /// R. A. Fisher, "The Design of Experiments" (1935), chapter II: eight cups, four of them with the milk first.
    #[test]
    fn the_lady_tasting_tea() {
        assert!((compared(tally(0, 4), tally(4, 4)).p_value - 1.0 / 70.0).abs() < 1e-12);
        assert!((compared(tally(1, 4), tally(3, 4)).p_value - 17.0 / 70.0).abs() < 1e-12);
    }

    #[test]
    fn difference_must_be_large_and_significant() {
        let found = compared(tally(2, 100), tally(8, 40));
        assert_eq!((found.trend, found.runs_to_settle), (Trend::Worse, Some(0)));
        assert_eq!(compared(tally(8, 40), tally(2, 100)).trend, Trend::Better);
        // The difference is certain, but too small to matter.
        let found = compared(tally(1000, 100_000), tally(4000, 100_000));
        assert!(found.p_value < 1e-9);
        assert_eq!((found.trend, found.runs_to_settle), (Trend::NoEvidence, None));
        // 25 % less 20 % is a little less than 0.05 in doubles.
        assert_eq!(compared(tally(20_000, 100_000), tally(25_000, 100_000)).trend, Trend::Worse);
    }

    #[test]
    fn says_how_many_runs_would_settle_it() {
        let (baseline, sample) = (tally(2, 100), tally(1, 10));
        let found = compared(baseline, sample);
        assert_eq!(found.trend, Trend::NoEvidence);
        let further = found.runs_to_settle.unwrap();
        assert_eq!(compared(baseline, extended(sample, further, true)).trend, Trend::Worse);
        assert_eq!(compared(baseline, extended(sample, further - 1, true)).trend, Trend::NoEvidence);
        // A baseline of two runs is too small, however large the sample gets.
        assert_eq!(compared(tally(0, 2), tally(1, 10)).runs_to_settle, None);
    }

    #[test]
    fn empty_or_equal_tallies_give_no_evidence() {
        for (baseline, sample) in [(tally(0, 0), tally(5, 5)), (tally(0, 5), tally(0, 0))] {
            let found = compared(baseline, sample);
            assert_eq!((found.trend, found.p_value, found.runs_to_settle), (Trend::NoEvidence, 1.0, None));
        }
        let same = compare(tally(5, 50), tally(5, 50), &Threshold::new(0.51, 0.0).unwrap());
        assert_eq!((same.trend, same.runs_to_settle), (Trend::NoEvidence, None));
    }
}
