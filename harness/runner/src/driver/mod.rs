//! The entry points: each takes a request, and drives formation and steps from start to end.

mod client_run;
mod command;
mod expected_mode;
mod foreign_k3s;
pub mod freeze_requests;
mod frozen_lab;
mod inputs;
mod judge;
pub mod keep;
pub mod kept_lab;
mod kept_steps;
mod lab_run;
mod open_run;
mod planning;
pub mod quarantine;
mod recording_store;
mod request;
mod run;
mod session;
mod started_lab;
mod step_client;
mod teardown;
pub mod telemetry;
mod thaw;

use std::sync::Arc;

use camino::Utf8PathBuf;
use record::Folders;
use support::text::redact::Redactor;

use crate::Output;
pub use client_run::ClientRun;
pub use command::CommandRequest;
pub use frozen_lab::FrozenLab;
pub use judge::report_of_error;
pub use request::{Keep, LabFate, RunRequest, StepRange, check_variables};
pub use run::limit_cores;
pub use teardown::remove_folders;
pub use thaw::ThawRequest;

/// What all runs of a process share.
#[derive(Clone)]
pub struct Runner {
    pub folders: Folders,
    /// The project's folder. Runs record the state of its git repository.
    pub project_folder: Utf8PathBuf,
    pub redactor: &'static Redactor,
    pub output: Arc<dyn Output>,
}
