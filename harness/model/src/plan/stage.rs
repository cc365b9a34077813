//! Which of a scenario's three lists a step is in.

use serde::{Deserialize, Serialize};

use crate::scenario::Scenario;

/// When a step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(from = "StoredStage", into = "StoredStage")]
#[schemars(with = "StoredStage")]
pub enum Stage {
    BeforeK3s,
    Install,
    /// Under `steps`, after the cluster has formed.
    Formed,
}

impl Stage {
    /// The stage of the step with this number.
    pub(super) fn of(scenario: &Scenario, number: usize) -> Self {
        if number <= scenario.before_k3s.len() {
            Self::BeforeK3s
        } else if number <= scenario.steps_before_cluster() {
            Self::Install
        } else {
            Self::Formed
        }
    }
}

/// A stage as the fields of `plan.json`.
#[derive(Serialize, Deserialize, schemars::JsonSchema)]
struct StoredStage {
    /// Whether it runs before the cluster has formed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    before_k3s: bool,
    /// Whether it is one of the steps that install k3s.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    installs: bool,
}

impl From<Stage> for StoredStage {
    fn from(stage: Stage) -> Self {
        Self { before_k3s: stage < Stage::Formed, installs: stage == Stage::Install }
    }
}

impl From<StoredStage> for Stage {
    fn from(stored: StoredStage) -> Self {
        match stored {
            StoredStage { installs: true, .. } => Self::Install,
            StoredStage { before_k3s: true, .. } => Self::BeforeK3s,
            _ => Self::Formed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_is_stored_in_the_released_fields() {
        for (stage, json) in [
            (Stage::BeforeK3s, r#"{"before_k3s":true}"#),
            (Stage::Install, r#"{"before_k3s":true,"installs":true}"#),
            (Stage::Formed, "{}"),
        ] {
            assert_eq!(serde_json::to_string(&stage).unwrap(), json);
            assert_eq!(serde_json::from_str::<Stage>(json).unwrap(), stage);
        }
    }
}
