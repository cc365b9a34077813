//! Analyses many runs together: failure rates, regressions, outages, alerts, and the history as a page.
//!
//! Blame is assigned before rates are computed. A failure of the environment or the harness carries no information
//! about the test. It is counted separately and excluded from the test's own rates, both as a failure and as a run. An
//! outage is reported as one event, not as eighty flaky runs.
//!
//! | file | concern |
//! |---|---|
//! | `cause` | the causes of failures, and which runs count for the rate of a cause |
//! | `outage` | outages: periods in which nearly everything failed, and the product is not to blame |
//! | `runs` | groups runs by test, k3s and image, and separates those in outages |
//! | `flakes` | how often each test fails, and for which causes |
//! | `failure_pattern` | what the order of the failures suggests: chance, the code or a machine |
//! | `regress` | regressions, and when they began |
//! | `rate_changes` | lasting changes of failure rates, and when they happened |
//! | `alerts` | the alert rules of `harness.yaml`, and which alerts to report right after a run of a test |
//! | `prometheus` | all runs as Prometheus metrics |
//! | `recent` | a test's latest runs, for the report of one of them |
//! | `page` | the history as an HTML page; `axis`: its time axis; `durations`: phase durations along it |
//! | `quarantine_entries` | suggested quarantine entries, and how often the existing ones match |
//!
//! Whether a run is flaky is defined by the history ([`crate::FailedRun::flaky`]), and nowhere else.
//!
//! Architecture invariant: no I/O and no clock. The same runs and the same time give the same answer.

mod alerts;
mod axis;
mod cause;
mod durations;
mod failure_pattern;
mod flakes;
mod number_format;
mod outage;
mod page;
mod prometheus;
mod quarantine_entries;
mod rate_changes;
mod recent;
mod regress;
mod runs;
#[cfg(test)]
mod testing;

pub use alerts::{Alert, Checked, LatestRun, RuleResult, check, new_alerts};
pub use cause::Cause;
pub use durations::Durations;
pub use failure_pattern::Pattern;
pub use flakes::{Counted, Flake, Flakes, flakes};
pub use outage::{Outage, OutageFailures};
pub use page::page;
pub use prometheus::metrics;
pub use quarantine_entries::{Entry, EntryUse, entry_use, entry_use_table, suggest, suggestions_yaml};
pub use rate_changes::{Place, RateChange};
pub use recent::recent;
pub use regress::{Compared, NewTest, Regress, Windows, regress};
pub use runs::Inputs;

/// The confidence level of all rate intervals.
pub const CONFIDENCE: f64 = 0.95;

#[cfg(test)]
mod tests;
