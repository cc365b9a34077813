//! Wald's sequential probability ratio test: it decides after every run whether more runs are needed.
//!
//! It compares two hypotheses, "it fails at the sound rate" and "it fails at the flaky rate", by how likely each makes
//! the outcomes so far. The test ends as soon as one is likely enough, which on average takes fewer runs than any fixed
//! number with the same error rates. Source: A. Wald, "Sequential tests of statistical hypotheses", Annals of
//! Mathematical Statistics 16 (1945).

use serde::{Deserialize, Serialize};

use crate::stats::Tally;

/// Minimum difference between the two rates. Distinguishing closer rates would take far too many runs.
const RATES_APART_MIN: f64 = 0.0001;

/// The decision after the runs so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Decision {
    /// No decision yet: more runs are needed.
    Undecided,
    /// The test fails less often than the flaky rate.
    Sound,
    /// The test fails more often than the sound rate.
    Flaky,
}

/// A sequential test with the runs it has counted so far.
///
/// The order of outcomes must not depend on the outcomes; attempt numbers are a suitable order. Counting parallel runs
/// in order of completion would overweight quick failures.
#[derive(Debug, Clone, PartialEq)]
pub struct Sequential {
    hypotheses: Hypotheses,
    tally: Tally,
    decision: Decision,
}

impl Sequential {
    /// A test that has counted no run yet.
    #[must_use]
    pub fn new(hypotheses: Hypotheses) -> Self {
        Self { hypotheses, tally: Tally::default(), decision: Decision::Undecided }
    }

    /// Counts the next run's outcome and returns the decision so far. A decision is final: later outcomes are ignored.
    pub fn observe(&mut self, failed: bool) -> Decision {
        if self.decision == Decision::Undecided {
            self.tally.observe(failed);
            self.decision = self.hypotheses.decide(self.tally);
        }
        self.decision
    }

    #[must_use]
    pub fn decision(&self) -> Decision {
        self.decision
    }

    /// The runs that were counted, up to and including the one that led to the decision.
    ///
    /// Because the outcomes determine when the test stops, the tally's [`exact`](Tally::exact) interval can have
    /// slightly less than its nominal coverage. With the default hypotheses, 95 % remains 95 %. With 10 % against 30 %,
    /// α = 1 % and β = 10 %, it is 92 % at worst.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// The two hypotheses, with their error rates.
    #[must_use]
    pub fn hypotheses(&self) -> &Hypotheses {
        &self.hypotheses
    }
}

/// Two failure rates, and the accepted probabilities of mistaking one for the other.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(try_from = "Written")]
pub struct Hypotheses {
    sound_rate: f64,
    flaky_rate: f64,
    alpha: f64,
    beta: f64,
}

/// Invalid hypotheses.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
pub enum HypothesesError {
    /// The rates are not between 0 and 1, not in order, or too close to each other.
    #[error(
        "expected rates between 0 and 1, with the flaky rate at least {RATES_APART_MIN} above the sound rate, found a \
         sound rate of {sound_rate} and a flaky rate of {flaky_rate}"
    )]
    Rates { sound_rate: f64, flaky_rate: f64 },
    #[error("expected error rates above 0 and below 0.5, found {alpha} and {beta}")]
    Errors {
        /// The accepted probability of calling a sound test flaky.
        alpha: f64,
        /// The accepted probability of calling a flaky test sound.
        beta: f64,
    },
}

/// Hypotheses as written in a configuration. Omitted fields have their defaults.
#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Written {
    /// The highest failure rate of a sound test.
    sound_rate: f64,
    /// The lowest failure rate of a flaky test.
    flaky_rate: f64,
    /// The accepted probability of calling a sound test flaky.
    alpha: f64,
    /// The accepted probability of calling a flaky test sound.
    beta: f64,
}

/// The weight of each outcome in favour of "flaky", and the decision thresholds. All values are log-likelihood ratios.
struct Evidence {
    /// What a failure adds; above 0.
    failure: f64,
    /// What a pass adds; below 0.
    pass: f64,
    /// The decision is "flaky" at or above this sum; above 0.
    flaky: f64,
    /// The decision is "sound" at or below this sum; below 0.
    sound: f64,
}

impl Hypotheses {
    /// A test is sound up to `sound_rate` and flaky from `flaky_rate` on; both are failure rates from 0 to 1. `alpha`
    /// is how often a sound test may be called flaky, `beta` how often a flaky test may be called sound.
    ///
    /// # Errors
    /// Fails if the rates are not between 0 and 1, out of order or too close, or if an error rate is not between 0 and
    /// 0.5.
    pub fn new(sound_rate: f64, flaky_rate: f64, alpha: f64, beta: f64) -> Result<Self, HypothesesError> {
        let rates = 0.0 < sound_rate && sound_rate + RATES_APART_MIN <= flaky_rate && flaky_rate < 1.0;
        let errors = [alpha, beta].iter().all(|error| 0.0 < *error && *error < 0.5);
        match (rates, errors) {
            (false, _) => Err(HypothesesError::Rates { sound_rate, flaky_rate }),
            (true, false) => Err(HypothesesError::Errors { alpha, beta }),
            (true, true) => Ok(Self { sound_rate, flaky_rate, alpha, beta }),
        }
    }

    /// The highest failure rate of a sound test.
    #[must_use]
    pub fn sound_rate(&self) -> f64 {
        self.sound_rate
    }

    /// The lowest failure rate of a flaky test.
    #[must_use]
    pub fn flaky_rate(&self) -> f64 {
        self.flaky_rate
    }

    /// The accepted probability of calling a sound test flaky.
    #[must_use]
    pub fn alpha(&self) -> f64 {
        self.alpha
    }

    /// The accepted probability of calling a flaky test sound.
    #[must_use]
    pub fn beta(&self) -> f64 {
        self.beta
    }

    /// How many passes in a row, from the first run on, settle that a test is sound. No fewer runs can settle it.
    #[must_use]
    pub fn passes_to_sound(&self) -> u64 {
        let evidence = self.evidence();
        let passes = (evidence.sound / evidence.pass).ceil() as u64;
        // Rounding may have moved a quotient that is a whole number to either side of it.
        let settles = |runs: &u64| self.decide(Tally { runs: *runs, failures: 0 }) == Decision::Sound;
        [passes.saturating_sub(1), passes].into_iter().find(settles).unwrap_or(passes + 1)
    }

    /// The decision after these runs. It is computed from the counts alone, so that rounding errors do not add up from
    /// run to run.
    fn decide(&self, tally: Tally) -> Decision {
        let evidence = self.evidence();
        let passes = tally.runs.saturating_sub(tally.failures);
        let log_ratio = tally.failures as f64 * evidence.failure + passes as f64 * evidence.pass;
        if log_ratio >= evidence.flaky {
            Decision::Flaky
        } else if log_ratio <= evidence.sound {
            Decision::Sound
        } else {
            Decision::Undecided
        }
    }

    fn evidence(&self) -> Evidence {
        Evidence {
            failure: self.flaky_rate.ln() - self.sound_rate.ln(),
            pass: (-self.flaky_rate).ln_1p() - (-self.sound_rate).ln_1p(),
            flaky: (-self.beta).ln_1p() - self.alpha.ln(),
            sound: self.beta.ln() - (-self.alpha).ln_1p(),
        }
    }
}

impl Default for Hypotheses {
    /// 2 % against 20 %, either answer wrong in 5 of 100 cases.
    fn default() -> Self {
        Self { sound_rate: 0.02, flaky_rate: 0.2, alpha: 0.05, beta: 0.05 }
    }
}

impl Default for Written {
    fn default() -> Self {
        let Hypotheses { sound_rate, flaky_rate, alpha, beta } = Hypotheses::default();
        Self { sound_rate, flaky_rate, alpha, beta }
    }
}

impl TryFrom<Written> for Hypotheses {
    type Error = HypothesesError;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        Self::new(written.sound_rate, written.flaky_rate, written.alpha, written.beta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of the run that settles the test, from 1, and the decision.
    fn settled(hypotheses: Hypotheses, outcomes: impl IntoIterator<Item = bool>) -> Option<(usize, Decision)> {
        let mut test = Sequential::new(hypotheses);
        outcomes
            .into_iter()
            .map(|failed| test.observe(failed))
            .enumerate()
            .find_map(|(index, decision)| (decision != Decision::Undecided).then_some((index + 1, decision)))
    }

    /// Two failures, the second of them in run `second`.
    fn two_failures(second: usize) -> impl Iterator<Item = bool> {
        (1..=second).map(move |run| run == 1 || run == second)
    }

    #[test]
    fn two_per_cent_against_twenty() {
        let hypotheses = Hypotheses::default();
        assert_eq!(settled(hypotheses, [false; 100]), Some((15, Decision::Sound)));
        assert_eq!(hypotheses.passes_to_sound(), 15);
        assert_eq!(settled(hypotheses, two_failures(10)), Some((10, Decision::Flaky)));
        assert_eq!(settled(hypotheses, two_failures(11)), None);
    }

    #[test]
    fn one_per_cent_against_ten() {
        let hypotheses = Hypotheses::new(0.01, 0.1, 0.05, 0.05).unwrap();
        assert_eq!(settled(hypotheses, [false; 100]), Some((31, Decision::Sound)));
        assert_eq!(settled(hypotheses, two_failures(19)), Some((19, Decision::Flaky)));
        assert_eq!(settled(hypotheses, two_failures(20)), None);
    }

    #[test]
    fn hypotheses_are_read_with_defaults_and_checked() {
        let read = |text| serde_json::from_str::<Hypotheses>(text).map_err(|error| error.to_string());
        assert_eq!(read("{}"), Ok(Hypotheses::default()));
        assert_eq!(
            read(r#"{"sound_rate": 0.2}"#).unwrap_err(),
            "expected rates between 0 and 1, with the flaky rate at least 0.0001 above the sound rate, found a sound \
             rate of 0.2 and a flaky rate of 0.2"
        );
        assert_eq!(
            read(r#"{"alpha": 5}"#).unwrap_err(),
            "expected error rates above 0 and below 0.5, found 5 and 0.05"
        );
    }

    #[test]
    fn a_decision_is_final() {
        let mut test = Sequential::new(Hypotheses::default());
        for _ in 0..15 {
            test.observe(false);
        }
        for _ in 0..15 {
            assert_eq!(test.observe(true), Decision::Sound);
        }
        assert_eq!(test.tally(), Tally { runs: 15, failures: 0 });
    }
}
