//! The receipt of a fault: that it was applied, had an effect, was lifted, and is gone.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One entry in the receipt of a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FaultRecord {
    /// The step that injects the fault: `3 partition server-1`. Absent for a fault that is set on a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The fault: `partition server-1`.
    pub fault: String,
    /// The nodes that it is applied to; none for a switch.
    pub nodes: Vec<String>,
    /// What this entry records.
    pub stage: FaultStage,
    /// What was done or measured: `dropped 212 frames`.
    pub detail: String,
}

/// What an entry of a receipt records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FaultStage {
    /// The fault is in place.
    Applied,
    /// A counter or a measurement shows its effect.
    Observed,
    /// It had no effect, or its effect could not be measured.
    NotObserved,
    /// The fault was removed.
    Lifted,
    /// A counter or a measurement shows that its effect has ended.
    Gone,
    /// Its effect has not ended, or that could not be measured.
    NotGone,
}

impl fmt::Display for FaultStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Applied => "applied",
            Self::Observed => "observed",
            Self::NotObserved => "NOT observed",
            Self::Lifted => "lifted",
            Self::Gone => "observed to be gone",
            Self::NotGone => "NOT observed to be gone",
        })
    }
}
