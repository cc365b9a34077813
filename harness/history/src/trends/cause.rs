//! The causes of failures, and which runs count when the rate of a cause is computed.

use std::fmt;

use crate::FailedRun;
use record::stored_run::{blames_test, is_step, step_at_fault};
use serde::Serialize;
use verdict::{Blame, UNEXPLAINED};

/// Why runs failed, as far as that is known. Failures with the same cause are counted together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Cause {
    /// Who is to blame; `None` if the record has a value that this version does not know.
    pub blame: Option<Blame>,
    /// The failure mode, or the look-alike.
    pub mode: Option<String>,
    /// What failed, if no mode is the cause: the phase, or the step as in `step the app answers`.
    pub phase: Option<String>,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.blame {
            Some(blame) => write!(f, "{blame}: ")?,
            None => f.write_str("unknown: ")?,
        }
        match (&self.mode, &self.phase) {
            (Some(mode), _) => f.write_str(mode),
            (None, Some(step)) if is_step(step) => f.write_str(step),
            (None, Some(phase)) => write!(f, "{UNEXPLAINED}, in {phase}"),
            (None, None) => f.write_str(UNEXPLAINED),
        }
    }
}

/// A borrowed [`Cause`], for use as a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Key<'a> {
    blame: Option<Blame>,
    mode: Option<&'a str>,
    phase: Option<&'a str>,
}

impl<'a> Key<'a> {
    pub(crate) fn of(failure: &'a FailedRun) -> Self {
        let mode = mode_of(failure);
        Self { blame: failure.blame, mode, phase: failure.phase.as_deref().filter(|_| mode.is_none()) }
    }

    pub(crate) fn is_of_test(self) -> bool {
        blames_test(self.blame)
    }

    pub(crate) fn mode(self) -> Option<&'a str> {
        self.mode
    }

    pub(crate) fn owned(self) -> Cause {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        Cause { blame: self.blame, mode: owned(self.mode), phase: owned(self.phase) }
    }
}

/// Applies [`blames_test`] to a failure.
pub(crate) fn is_of_test(failure: &FailedRun) -> bool {
    blames_test(failure.blame)
}

/// The failure mode that caused a failure; `None` if a step is the cause (see [`step_at_fault`]).
pub(crate) fn mode_of(failure: &FailedRun) -> Option<&str> {
    failure.mode.as_deref().filter(|_| step_at_fault(failure.blame, failure.phase.as_deref()).is_none())
}

/// Which failures are counted over a set of runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureFilter<'a> {
    /// All failures that are the test's own.
    OfTest,
    /// The failures with one cause.
    Of(Key<'a>),
}

impl<'a> FailureFilter<'a> {
    /// Returns whether a failed run counts as a failure for this filter, or `None` if the run does not count at all. A
    /// run that the environment ended does not show what the product would have done, so it is excluded from the rates
    /// of the test's own failures. Environment rates include every run. Passed runs always count as non-failures and
    /// need no classification.
    pub(crate) fn classify(self, failure: &FailedRun) -> Option<bool> {
        let is_match = match self {
            Self::OfTest => is_of_test(failure),
            Self::Of(key) => Key::of(failure) == key,
        };
        (is_match || is_of_test(failure) || !self.is_of_test()).then_some(is_match)
    }

    pub(crate) fn is_of_test(self) -> bool {
        match self {
            Self::OfTest => true,
            Self::Of(key) => key.is_of_test(),
        }
    }

    pub(crate) fn cause(self) -> Option<Cause> {
        match self {
            Self::OfTest => None,
            Self::Of(key) => Some(key.owned()),
        }
    }
}
