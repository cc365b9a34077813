//! Runs scenarios: a [`Runner`] takes a [`RunRequest`] and returns a [`record::run_result::RunReport`]. It prints
//! nothing: what the user should see goes to its caller's [`Output`].
//!
//! Modules use only those on their left:
//!
//! ```text
//! context ► cluster ► warm_start, steps ► formation ► driver
//! ```

pub mod attempts;
mod cluster;
mod context;
pub mod doctor;
mod driver;
mod formation;
pub mod git;
pub mod k3s_binary;
pub mod origin;
mod output;
mod own_disks;
pub mod runtime;
pub mod secrets;
pub mod signals;
mod steps;
mod warm_start;

pub use context::changes::Changes;
pub use driver::{
    ClientRun, CommandRequest, FrozenLab, Keep, LabFate, RunRequest, Runner, StepRange, ThawRequest, check_variables,
    freeze_requests, keep, kept_lab, limit_cores, quarantine, remove_folders, report_of_error, telemetry,
};
pub use formation::image;
pub use output::{Finished, Output, Reporter};
pub use steps::ApiPort;
pub use steps::client::protocol;
