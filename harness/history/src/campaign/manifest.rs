//! The manifest of a campaign that is divided among machines: which shard runs which attempts.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use record::run_result::Quarantined;
use record::sweep::position_of;
use serde::{Deserialize, Serialize};

use crate::campaign::attempt::{PlannedAttempt, seed_of};
use crate::campaign::conclusion::{Goal, Rules};

/// Schema version of the manifest.
const SCHEMA_VERSION: u32 = 1;
/// Maximum number of shards. A GitHub matrix is limited to 256 jobs.
pub const SHARDS_MAX: u32 = 256;
/// Maximum number of attempts over all tests.
const UNITS_MAX: usize = 100_000;
/// The expected duration of a test that has never been run.
pub const UNKNOWN_MS: u64 = 300_000;

/// A test in a campaign.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Test {
    /// Its name, as recorded in runs.
    pub name: String,
    /// What each attempt runs.
    pub what: What,
    /// How long an attempt is expected to take.
    pub expected_ms: u64,
}

/// What an attempt does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum What {
    /// Runs a scenario: its name, or its file's path.
    Scenario(String),
    /// Runs a command on the host.
    Command {
        /// The program and its arguments.
        words: Vec<String>,
        /// Its timeout, in milliseconds.
        time_limit_ms: u64,
    },
}

/// An attempt and the shard that runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Assigned {
    /// The attempt.
    #[serde(flatten)]
    pub unit: PlannedAttempt,
    /// Its shard, from 1.
    pub shard: u32,
}

/// A known failure of a test, which does not block: an entry of the project's quarantine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct KnownFailure {
    /// The test.
    pub test: String,
    /// Restricts the entry to this failure mode or look-alike. Without it, the entry covers all of the test's own
    /// failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// The expiry date and the reason.
    #[serde(flatten)]
    pub entry: Quarantined,
}

/// How the results are judged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Judging {
    /// The rules for judging each test.
    #[serde(flatten)]
    pub rules: Rules,
    /// The project's quarantine when the campaign was divided, because the merge may run without the project. It is
    /// stored here because older versions ignore unknown fields in this part of the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quarantine: Vec<KnownFailure>,
}

/// The complete plan of a campaign. It is written once, and read by every shard and by the merge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Schema version, currently 1.
    pub schema_version: u32,
    /// The campaign's id.
    pub campaign: String,
    /// The seed from which the attempts' seeds are derived.
    pub seed: u64,
    /// How the results are judged.
    #[serde(rename = "rules")]
    pub judging: Judging,
    /// How many shards there are.
    pub shards: u32,
    /// What is tested.
    pub tests: Vec<Test>,
    /// Every attempt.
    pub units: Vec<Assigned>,
}

/// One shard of a campaign: `3/10`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The shard's number, from 1.
    pub number: u32,
    /// How many shards there are.
    pub of: u32,
}

/// Why a manifest or a merge is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CampaignError {
    /// There are too many attempts or shards, or none.
    #[error("{0}")]
    TooMany(String),
    /// The manifest contradicts itself.
    #[error("invalid campaign file: {0}")]
    Damaged(String),
    /// The campaign has no such shard.
    #[error("invalid shard {shard}: the campaign's shard count is {of}")]
    NoShard { shard: Shard, of: u32 },
    /// A run belongs to another campaign, attempt or seed.
    #[error("run {run} does not match the campaign: expected {wanted}, found {found}")]
    Foreign { run: String, found: String, wanted: String },
    /// Runs under the same name did not test the same thing.
    #[error(
        "runs {first} and {second} of {test} are not comparable: the k3s binary, scenario, commit or uncommitted changes differ"
    )]
    Mixed { test: String, first: String, second: String },
    /// The same try was run twice.
    #[error("attempt {number} of {test} was run twice: runs {first} and {second}")]
    Doubled { test: String, number: u32, first: String, second: String },
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.of)
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once('/').and_then(|(number, of)| Some((number.parse().ok()?, of.parse().ok()?)));
        match parsed {
            Some((number, of)) if (1..=of).contains(&number) && of <= SHARDS_MAX => Ok(Self { number, of }),
            _ => Err("expected a shard such as 3/10, with at most 256 shards"),
        }
    }
}

impl Manifest {
    /// Divides `attempts` attempts of each test among `shards`, longest first, each to the least loaded shard. If there
    /// are fewer attempts than shards, the last shards stay empty, because CI services start as many jobs as their
    /// configuration says.
    pub fn divide(
        campaign: String,
        seed: u64,
        judging: Judging,
        tests: Vec<Test>,
        attempts: u32,
        shards: u32,
    ) -> Result<Self, CampaignError> {
        let total = tests.len().saturating_mul(attempts as usize);
        if total > UNITS_MAX || total == 0 {
            return Err(CampaignError::TooMany(format!("expected 1 to {UNITS_MAX} attempts, found {total}")));
        }
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(CampaignError::TooMany(format!("expected 1 to {SHARDS_MAX} shards, found {shards}")));
        }
        let mut longest_first: Vec<&Test> = tests.iter().collect();
        longest_first.sort_by_key(|test| std::cmp::Reverse(test.expected_ms));
        // The shards, ordered by load. Ties go to the lowest shard number.
        let mut loads: BTreeSet<(u64, u32)> = (1..=shards).map(|shard| (0, shard)).collect();
        let mut units = Vec::with_capacity(total);
        for test in longest_first {
            for number in 1..=attempts {
                let Some((load, shard)) = loads.pop_first() else { break };
                loads.insert((load.saturating_add(test.expected_ms.max(1)), shard));
                let unit = PlannedAttempt {
                    test: test.name.clone(),
                    number,
                    seed: seed_of(seed, number),
                    position_ppm: None,
                    state: None,
                };
                units.push(Assigned { unit, shard });
            }
        }
        Ok(Self { schema_version: SCHEMA_VERSION, campaign, seed, judging, shards, tests, units })
    }

    /// Spreads the `attempts` attempts of a test evenly over its ranges of moments.
    pub fn spread(&mut self, test: &str, attempts: u32) {
        for one in self.units.iter_mut().filter(|one| one.unit.test == test) {
            one.unit.position_ppm = Some(position_of(one.unit.number, attempts));
        }
    }

    /// The rules for one test. Attempts that are spread over a range all count, whatever the campaign's goal.
    pub(crate) fn rules_of(&self, test: &str) -> Rules {
        let spread = self.units.iter().filter(|one| one.unit.test == test && one.unit.position_ppm.is_some());
        match spread.map(|one| one.unit.number).max() {
            Some(attempts) => Rules { goal: Goal::Runs(attempts), ..self.judging.rules },
            None => self.judging.rules,
        }
    }

    /// Checks that a deserialized manifest is consistent, like those from [`Manifest::divide`].
    pub fn check(&self) -> Result<(), CampaignError> {
        let damaged = |why: String| Err(CampaignError::Damaged(why));
        let names: BTreeSet<&str> = self.tests.iter().map(|test| test.name.as_str()).collect();
        let mut seen = BTreeSet::new();
        if self.schema_version != SCHEMA_VERSION {
            return damaged(format!("expected schema version {SCHEMA_VERSION}, found {}", self.schema_version));
        }
        if self.units.is_empty() || self.units.len() > UNITS_MAX || !(1..=SHARDS_MAX).contains(&self.shards) {
            return damaged(format!("unsupported size: {} attempts in {} shards", self.units.len(), self.shards));
        }
        if names.len() != self.tests.len() {
            return damaged("two tests have the same name".to_owned());
        }
        for Assigned { unit, shard } in &self.units {
            let what = format!("attempt {} of {}", unit.number, unit.test);
            if !names.contains(unit.test.as_str()) || !(1..=self.shards).contains(shard) {
                return damaged(format!("{what} refers to an unknown test or shard"));
            }
            if !seen.insert((unit.test.as_str(), unit.number)) {
                return damaged(format!("{what} is listed twice"));
            }
        }
        Ok(())
    }

    /// The attempts that a shard has to run.
    pub fn part(&self, shard: Shard) -> Result<Vec<PlannedAttempt>, CampaignError> {
        if shard.of != self.shards || shard.number > self.shards {
            return Err(CampaignError::NoShard { shard, of: self.shards });
        }
        let ours = self.units.iter().filter(|assigned| assigned.shard == shard.number);
        Ok(ours.map(|assigned| assigned.unit.clone()).collect())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use support::stats::SeverityLimits;

    use super::*;

    pub(crate) fn manifest(tests: &[(&str, u64)], attempts: u32, shards: u32) -> Manifest {
        let rules = Rules { goal: Goal::Runs(attempts), reruns_max: 1, severity: SeverityLimits::default() };
        let test = |(name, ms): &(&str, u64)| Test {
            name: (*name).to_owned(),
            what: What::Scenario((*name).to_owned()),
            expected_ms: *ms,
        };
        let judging = Judging { rules, quarantine: Vec::new() };
        let made =
            Manifest::divide("c".to_owned(), 7, judging, tests.iter().map(test).collect(), attempts, shards).unwrap();
        made.check().unwrap();
        made
    }

    #[test]
    fn shards_are_balanced() {
        let manifest = manifest(&[("short", 30_000), ("long", 300_000)], 6, 4);
        let mut loads = BTreeMap::new();
        for one in &manifest.units {
            *loads.entry(one.shard).or_insert(0_u64) += if one.unit.test == "long" { 300_000 } else { 30_000 };
        }
        assert_eq!(loads.into_values().collect::<Vec<_>>(), [600_000, 600_000, 390_000, 390_000]);
        assert_eq!(manifest.units[0].unit.test, "long");
    }

    #[test]
    fn shard_is_parsed_and_validated() {
        assert_eq!("3/10".parse(), Ok(Shard { number: 3, of: 10 }));
        for bad in ["", "3", "0/3", "4/3", "1/999", "a/b", "1/2/3", "-1/3"] {
            assert!(bad.parse::<Shard>().is_err(), "{bad}");
        }
    }
}
