//! Runs the attempts of a campaign (`harness detect`). Attempts run in parallel, are set aside if their environment
//! fails, and are stopped once there are enough results.
//!
//! Each attempt is a separate process, so one that crashes or is killed does not affect the others. Its result is read
//! from its records, which the history and `harness merge` also use.

mod drive;
mod launch;
mod reruns;

pub use drive::{AttemptsMade, EarlyEnd, Limits, TryEnded, drive, time_left};
pub use launch::{Attempted, Launcher};
pub use reruns::Reruns;
