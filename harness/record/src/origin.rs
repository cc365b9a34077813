//! Where a run comes from: what was tested, from which sources, on which machine, as which attempt of a campaign.
//!
//! This part of `run.json` is used to compare runs across time and machines. Unknown values are omitted.

use serde::{Deserialize, Serialize};

use crate::recording::StateChoice;

/// The value of [`Tested::steps`] for a run with none of its scenario's steps.
const NO_STEPS: &str = "none";

/// What was tested. Two runs belong to the same test if all these fields and the sources are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tested {
    /// Whether the test is a scenario or a user's command.
    pub kind: TestKind,
    /// SHA-256 of the scenario with its profile, recipe and disk images, or of the command's arguments; hexadecimal.
    pub digest: String,
    /// SHA-256 of the k3s binary, hexadecimal; with `k3s: image`, a digest of the disk images; empty for a command.
    pub k3s_sha256: String,
    /// Which of the scenario's steps were selected, if not all: `until 3`, `from 4`, `none`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub steps: String,
    /// The name that a client has given to its own test, which runs after the scenario's steps.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub test: String,
}

impl Tested {
    /// Excludes the steps before `from` and after `until`. This is a different test: its result does not apply to the
    /// full scenario.
    #[must_use]
    pub fn only_steps(self, from: Option<usize>, until: Option<usize>) -> Self {
        let bounds = [("from", from), ("until", until)].into_iter();
        let bounds = bounds.filter_map(|(word, step)| Some(format!("{word} {}", step?)));
        let steps = if until == Some(0) { NO_STEPS.to_owned() } else { bounds.collect::<Vec<_>>().join(" ") };
        Self { steps, ..self }
    }

    /// Returns the test's name: the scenario's name, followed by the steps if not all were selected:
    /// `mine, steps until 3`.
    #[must_use]
    pub fn name(&self, scenario: &str) -> String {
        match self.steps.as_str() {
            _ if !self.test.is_empty() => format!("{scenario}, {}", self.test),
            "" => scenario.to_owned(),
            NO_STEPS => format!("{scenario}, no steps"),
            steps => format!("{scenario}, steps {steps}"),
        }
    }
}

/// Extracts the scenario from a test name (see [`Tested::name`]). Scenario and command names contain no comma.
#[must_use]
pub fn scenario_of(test: &str) -> &str {
    test.split(", ").next().unwrap_or(test)
}

/// The kind of test that a run executes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TestKind {
    /// A scenario, formed in VMs.
    #[default]
    Scenario,
    /// A command on the host (`harness detect --command`).
    Command,
}

/// Where a run was started from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// The sources it was started in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sources: Option<Sources>,
    /// The CI job it is part of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ci: Option<CiJob>,
    pub runner: Runner,
}

/// A git work tree.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sources {
    /// The commit, hexadecimal.
    pub commit: String,
    /// The branch or tag; `None` if HEAD is detached and the CI service names no branch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
    /// Whether there are uncommitted changes; `None` if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dirty: Option<bool>,
    /// A digest of the uncommitted changes, to distinguish two states of one work tree.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<String>,
}

/// A job of a CI service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CiJob {
    /// `github`, `gitlab`, or `ci` for another one.
    pub service: String,
    /// The run or pipeline.
    pub run: String,
    pub job: String,
    /// The URL of its web page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// The machine the harness ran on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Runner {
    /// The runner's name in the CI service, or its host name.
    pub name: String,
    /// The machine type: processor, cores, memory.
    pub kind: String,
}

/// Which attempt of a campaign a run is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    /// The campaign: everything that one `detect`, or all its shards, run.
    pub campaign: String,
    /// The attempt's number, from 1.
    pub number: u32,
    /// Its seed: `HARNESS_SEED` on the host and in the guests.
    pub seed: u64,
    /// How many earlier runs of this attempt failed because of the environment.
    pub rerun: u32,
    /// The shard, `3/10`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// Where in each range the run's first moment lies, from 0 to 1,000,000: `HARNESS_MOMENT`. Without it, the seed
    /// chooses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position_ppm: Option<u32>,
    /// What it does where the scenario has `any` for a moment: `HARNESS_STATE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<StateChoice>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_name_includes_the_selected_steps() {
        let name = |from, until| Tested::default().only_steps(from, until).name("mine");
        for (test, expected) in [
            (name(None, None), "mine"),
            (name(None, Some(3)), "mine, steps until 3"),
            (name(Some(4), None), "mine, steps from 4"),
            (name(Some(4), Some(6)), "mine, steps from 4 until 6"),
            (name(None, Some(0)), "mine, no steps"),
        ] {
            assert_eq!((test.as_str(), scenario_of(&test)), (expected, "mine"));
        }
    }
}
