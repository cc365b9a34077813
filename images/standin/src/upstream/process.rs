//! Runs one of upstream's programs as a child process that cannot outlive the stand-in.

use std::ffi::OsStr;

use tokio::process::Command;

use super::{Forever, UpstreamError};
use crate::child::{in_batch_mode, with_timer_slack};
use crate::logfmt;

/// Settings of Go's runtime that save an emulated guest work: no threads that search for work on other CPUs; fewer garbage
/// collections; no signal to code that has run for 10 ms, as most emulated code has; and no AES or vector instructions,
/// which are slower than plain code there.
const GO_SETTINGS: [(&str, &str); 3] =
    [("GOMAXPROCS", "1"), ("GOGC", "300"), ("GODEBUG", "asyncpreemptoff=1,cpu.all=off")];

/// A command that gets SIGKILL when the stand-in exits. Its standard error is the stand-in's.
pub(super) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = crate::child::command(program);
    command.envs(GO_SETTINGS);
    command
}

/// Runs the Kubernetes component `program` until it exits.
pub(super) async fn component(program: &'static str, args: impl IntoIterator<Item = String>) -> Forever {
    let args: Vec<String> = args.into_iter().collect();
    logfmt::info(format!("Running {program} {}", args.join(" ")));
    // Not in `command`: containers would inherit both from containerd.
    until_exit(program, in_batch_mode(with_timer_slack(command(super::program(program)).args(args)))).await
}

/// Runs a command that is never meant to exit.
pub(super) async fn until_exit(program: &'static str, command: &mut Command) -> Forever {
    let status = command.status().await.map_err(|source| UpstreamError::Spawn { program, source })?;
    Err(UpstreamError::Exited { program, status: status.to_string() })
}

/// Runs a short command.
///
/// # Errors
/// Returns what it printed on standard error.
pub(super) async fn run(command: &mut Command) -> Result<(), String> {
    let output = command.kill_on_drop(true).output().await.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
}
