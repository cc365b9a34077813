//! An attempt of a test: its number, its seed, and how each try of it ended.

use record::exit::Blame;
use record::recording::StateChoice;
use record::state_search::TriedState;
use record::sweep::Sample;
use serde::{Deserialize, Serialize};

/// One planned attempt of a campaign.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub struct PlannedAttempt {
    /// The scenario, or the name of the command.
    pub test: String,
    /// Its number within the test, from 1.
    pub number: u32,
    /// Its seed.
    pub seed: u64,
    /// Where its moment lies in the scenario's ranges, in parts per million; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position_ppm: Option<u32>,
    /// The recorded state that it boots, if the scenario has `any` for a moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub state: Option<StateChoice>,
}

/// Derives an attempt's seed from the campaign's seed and the attempt's number, identically on every machine. Uses
/// `SplitMix64` (<https://prng.di.unimi.it/splitmix64.c>), truncated to 53 bits so that JSON readers keep every digit.
#[must_use]
pub fn seed_of(campaign_seed: u64, number: u32) -> u64 {
    let mut z = campaign_seed.wrapping_add(u64::from(number).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    (z ^ (z >> 31)) >> 11
}

/// The result of one try of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum End {
    /// It passed.
    Passed,
    /// Nothing failed, but a fault has tested nothing, so there is no result for the test.
    Missed,
    /// The test failed.
    Failed,
    /// The environment or the harness failed, so there is no result for the test.
    SetAside,
    /// It was interrupted.
    Interrupted,
}

impl End {
    /// Classifies a run by who is to blame for its failure. `None` means that it passed.
    #[must_use]
    pub const fn of(blame: Option<Blame>) -> Self {
        match blame {
            None => Self::Passed,
            Some(Blame::Product | Blame::Configuration) => Self::Failed,
            Some(Blame::Environment | Blame::Harness) => Self::SetAside,
            Some(Blame::Interrupted) => Self::Interrupted,
        }
    }
}

/// One try of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Try {
    /// The run's id; absent if the try left no records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// Its result.
    pub end: End,
    /// The failure mode, or the look-alike.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// A description of the k3s that was tested; absent for a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub k3s: Option<String>,
    /// How it ended, in one line.
    pub words: String,
    /// How long it took.
    pub elapsed_ms: u64,
    /// The moment of its fault and the outcome, if the moment was chosen from a range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<Box<Sample>>,
    /// The recorded state that it has booted, and the outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Box<TriedState>>,
}

impl Try {
    /// A try of which nothing else is known.
    #[must_use]
    pub const fn new(end: End, words: String, elapsed_ms: u64) -> Self {
        Self { run: None, end, mode: None, k3s: None, words, elapsed_ms, moment: None, state: None }
    }

    /// Why it failed, if it is in a failing window or has booted a recorded state.
    #[must_use]
    pub fn cause_after_fault(&self) -> Option<&str> {
        let of_state = || self.state.as_ref()?.cause.as_deref();
        self.moment.as_ref().and_then(|moment| moment.cause.as_deref()).or_else(of_state)
    }

    /// What the power cut has done to a file, if that is this cause.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        let of_state = || self.state.as_ref()?.damage();
        self.moment.as_ref().and_then(|moment| moment.damage()).or_else(of_state)
    }
}

/// An attempt with all its tries, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct AttemptResult {
    /// The attempt.
    #[serde(flatten)]
    pub unit: PlannedAttempt,
    /// Its tries, earliest first.
    pub tries: Vec<Try>,
}

impl AttemptResult {
    /// Whether the test failed in this attempt; `None` if no try has passed or failed.
    #[must_use]
    pub fn failed(&self) -> Option<bool> {
        self.counted_try().map(|one| one.end == End::Failed)
    }

    /// Whether its fault has tested nothing. Such an attempt is not rerun, since its moment would be the same.
    #[must_use]
    pub fn is_missed(&self) -> bool {
        self.tries.last().is_some_and(|one| one.end == End::Missed)
    }

    /// The first try that passed or failed: it counts for the attempt.
    #[must_use]
    pub fn counted_try(&self) -> Option<&Try> {
        self.tries.iter().find(|one| matches!(one.end, End::Passed | End::Failed))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn seeds_are_repeatable_and_differ() {
        let seeds: HashSet<u64> = (0..50).flat_map(|campaign| (1..=1000).map(move |n| seed_of(campaign, n))).collect();
        assert_eq!(seeds.len(), 50_000);
        assert!(seeds.iter().all(|seed| *seed < 1 << 53));
        // Seeds are written into records, so this value must never change.
        assert_eq!(seed_of(0, 1), 16_294_208_416_658_607_535 >> 11);
    }

    #[test]
    fn first_try_with_a_result_decides_the_attempt() {
        let one = |end| Try::new(end, String::new(), 1);
        let of = |ends: &[End]| AttemptResult {
            unit: PlannedAttempt { test: "t".to_owned(), number: 1, seed: 0, position_ppm: None, state: None },
            tries: ends.iter().copied().map(one).collect(),
        };
        assert_eq!(of(&[]).failed(), None);
        assert_eq!(of(&[End::SetAside, End::Interrupted]).failed(), None);
        assert_eq!(of(&[End::SetAside, End::Passed]).failed(), Some(false));
        // A failed attempt is never retried. If a record says otherwise, the failure still counts.
        assert_eq!(of(&[End::Failed, End::Passed]).failed(), Some(true));
    }
}
