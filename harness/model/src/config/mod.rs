//! Reads `harness.yaml`, which holds a project's test settings.
//!
//! | file | concern |
//! |---|---|
//! | `project` | finds and parses the file, and reports errors by line and column |
//! | `quarantine` | known failures, which do not block until a certain day |
//! | `alert_rules` | when `harness check` raises an alert |
//! | `run` | run options that apply unless the command line or the environment sets them |
//! | `notify` | which runs trigger a notification |
//! | `durations_and_rates` | human-readable durations and rates |

mod alert_rules;
mod durations_and_rates;
mod notify;
mod project;
mod quarantine;
mod run;

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};
use support::stats::SeverityLimits;

pub use crate::scenario::Wait;
pub use alert_rules::Check;
pub use durations_and_rates::{Age, Rate};
pub use notify::{Notify, When};
pub use project::{Error, FILE_NAME, Project};
pub use quarantine::Quarantine;
pub use run::{DECIDED_BY_CHECKOUT, RunConfig};

/// A project's test settings. Omitted values have the harness's defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Default options for runs, as if given on every command line.
    pub run: RunConfig,
    /// Settings for `harness detect`.
    pub detect: Detect,
    /// When `harness check` raises an alert.
    pub check: Check,
    /// Which runs `harness notify` reports.
    pub notify: Notify,
    /// Known failures. They still run and are reported, but do not block until they expire.
    pub quarantine: Vec<Quarantine>,
    /// A folder with the project's own failure modes, used in addition to the built-in ones. It must be this file's
    /// folder or one below it. `harness catalogue new` writes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub catalogue: Option<Utf8PathBuf>,
}

/// Settings for `harness detect`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Detect {
    /// The failure rate at which each severity starts.
    pub severity: SeverityLimits,
}
