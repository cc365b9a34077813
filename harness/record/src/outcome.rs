//! How a run ended, as histories and reports count it.

use serde::{Deserialize, Serialize};

use crate::exit::Blame;

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// It passed, or failed as was expected.
    Passed,
    Failed,
    /// It was interrupted, so it has no result for its test.
    Interrupted,
    /// It has no verdict: it is still running, or was killed.
    Unfinished,
}

impl Outcome {
    /// The outcome of a run that has a verdict.
    #[must_use]
    pub fn of(passed: bool, blame: Option<Blame>) -> Self {
        match blame {
            _ if passed => Self::Passed,
            Some(Blame::Interrupted) => Self::Interrupted,
            _ => Self::Failed,
        }
    }

    /// All outcomes.
    pub const ALL: [Self; 4] = [Self::Passed, Self::Failed, Self::Interrupted, Self::Unfinished];

    /// The name used in documents and options.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::Unfinished => "unfinished",
        }
    }

    /// The symbol printed before a run. An interrupted run has neither passed nor failed.
    #[must_use]
    pub const fn mark(self) -> char {
        match self {
            Self::Passed => '✓',
            Self::Failed => '✗',
            Self::Interrupted | Self::Unfinished => '·',
        }
    }

    /// The name used in sentences.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Unfinished => "no verdict",
            ended => ended.as_str(),
        }
    }
}
