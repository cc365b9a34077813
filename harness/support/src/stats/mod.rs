//! Statistics of test failures, as pure functions over counts and outcomes.
//!
//! Provides failure rates with confidence intervals ([`Tally`]), a stopping rule ([`Sequential`]), regression tests
//! ([`compare`]), change points ([`changes`]) and severity levels ([`Severity`]).
//!
//! Every method assumes that runs are independent of each other. Runs that failed because of the same outage are not:
//! callers have to leave them out.
//!
//! Architecture invariant: no I/O, no clock, no random numbers, no crate of the workspace. The same numbers give the
//! same answer, and no number makes it panic.

mod change_points;
mod compare;
mod sequential;
mod severity;
mod tally;

pub use change_points::{Change, OUTCOMES_MAX, changes};
pub use compare::{Comparison, FURTHER_RUNS_MAX, Threshold, ThresholdError, Trend, compare};
pub use sequential::{Decision, Hypotheses, HypothesesError, Sequential};
pub use severity::{Severity, SeverityLimits, SeverityLimitsError};
pub use tally::{Interval, RUNS_MAX, Tally};
