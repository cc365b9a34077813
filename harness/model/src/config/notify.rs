//! Which runs trigger a notification.

use serde::{Deserialize, Serialize};

use crate::config::{Check, Rate};

/// Which runs `harness notify` reports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Notify {
    /// The kinds of run to report.
    pub when: Vec<When>,
    /// Also report a failure, or a pass after a failure, if more than this share of the test's runs in `check.window`
    /// are flaky.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_flaky_rate: Option<Rate>,
    /// Also report the first run of a test whose quarantine expires within this many days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quarantine_days: Option<u16>,
}

/// A kind of run to report. A run is compared with the previous run of the same scenario, k3s and branch. If the
/// product or the scenario is to blame for a failure, the comparison skips earlier runs that failed because of the
/// environment or the harness. Only `always` reports runs that were interrupted or have no verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum When {
    /// The run failed, and the previous one passed or there was none.
    FirstFailure,
    /// The run passed, and the previous one failed.
    Recovered,
    /// The run failed.
    EveryFailure,
    /// Every run.
    Always,
}

impl Default for Notify {
    fn default() -> Self {
        Self { when: vec![When::FirstFailure, When::Recovered], max_flaky_rate: None, quarantine_days: None }
    }
}

impl Notify {
    /// Whether to report a run, given whether it and the previous run passed (`None` if unknown).
    #[must_use]
    pub fn is_reported(&self, passed: Option<bool>, passed_before: Option<bool>) -> bool {
        self.when.iter().any(|when| match when {
            When::FirstFailure => passed == Some(false) && passed_before != Some(false),
            When::Recovered => passed == Some(true) && passed_before == Some(false),
            When::EveryFailure => passed == Some(false),
            When::Always => true,
        })
    }

    /// Returns the additional triggers (flaky rate, quarantine expiry) as [`Check`] rules.
    #[must_use]
    pub fn rules(&self, check: &Check) -> Check {
        Check {
            window: check.window,
            min_runs: check.min_runs,
            max_flaky_rate: self.max_flaky_rate,
            quarantine_days: self.quarantine_days,
            ..Check::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_run_is_reported_only_if_configured() {
        let (good, bad) = (Some(true), Some(false));
        let runs = [(bad, good), (bad, None), (bad, bad), (good, bad), (good, good), (good, None), (None, bad)];
        for (when, expected) in [
            (vec![When::FirstFailure], [true, true, false, false, false, false, false]),
            (vec![When::Recovered], [false, false, false, true, false, false, false]),
            (vec![When::EveryFailure], [true, true, true, false, false, false, false]),
            (vec![When::Always], [true; 7]),
            (vec![], [false; 7]),
            (Notify::default().when, [true, true, false, true, false, false, false]),
        ] {
            let notify = Notify { when, ..Notify::default() };
            assert_eq!(runs.map(|(passed, before)| notify.is_reported(passed, before)), expected, "{notify:?}");
        }
    }
}
