//! The settings of a `probe` step.

use std::time::Duration;

use super::action::ProgramOptions;

/// A script that nodes repeat while other steps run, to measure for how long it fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub script: String,
    /// The script that prints the numbers which the attempts have written.
    pub read_back: Option<String>,
    /// For how long before a fault the acknowledged writes may be lost; `None` if all must be kept.
    pub loss_max: Option<Duration>,
    /// The longest outage with which the step passes; `None` to report outages only.
    pub outage_max: Option<Duration>,
    /// The time from the start of one attempt to that of the next; `None` to choose it by the guests' speed.
    pub every: Option<Duration>,
    /// How long one attempt may take.
    pub timeout: Option<Duration>,
    pub program_options: ProgramOptions,
}
