//! When `harness check` raises an alert.

use serde::{Deserialize, Serialize};

use crate::config::{Age, Rate};

/// When `harness check` raises an alert. Rules that are not set are not checked.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Check {
    /// How far to look back.
    pub window: Age,
    /// Rate limits do not apply to a test with fewer runs than this, because there is too little data.
    pub min_runs: u32,
    /// The maximum share of a test's runs that may fail because of the product.
    pub max_failure_rate: Option<Rate>,
    /// The maximum share of a test's runs that may fail on sources that also pass.
    pub max_flaky_rate: Option<Rate>,
    /// The maximum share of a test's runs that may fail because of the environment or the harness.
    pub max_environment_rate: Option<Rate>,
    /// The maximum number of outages.
    pub max_outages: Option<u32>,
    /// Raise an alert for a quarantine entry that expires within this many days.
    pub quarantine_days: Option<u16>,
}

impl Default for Check {
    fn default() -> Self {
        Self {
            window: Age::days(7),
            min_runs: 5,
            max_failure_rate: None,
            max_flaky_rate: None,
            max_environment_rate: None,
            max_outages: None,
            quarantine_days: None,
        }
    }
}

impl Check {
    /// Whether no rule is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self { window, min_runs, .. } = *self;
        *self == Self { window, min_runs, ..Self::default() }
    }
}
