//! The kinds of failure that a mode can cause and that a sign can show.

use serde::{Deserialize, Serialize};

/// A kind of failure, from the mildest to the worst. What can cause one can also cause the milder ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Default, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    /// Pods do not run or cannot be reached, while k3s is up.
    PodsFail,
    /// k3s runs, but does not finish its start.
    K3sWaits,
    /// k3s exits, is killed, or cannot be executed.
    K3sExits,
    /// A machine does not boot, or it crashes.
    #[default]
    MachineFails,
}

impl Effect {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The effect as it follows "does not".
    pub(crate) fn as_verb(self) -> &'static str {
        match self {
            Self::PodsFail => "make pods fail",
            Self::K3sWaits => "keep k3s from starting",
            Self::K3sExits => "make k3s exit",
            Self::MachineFails => "make a machine fail",
        }
    }
}
