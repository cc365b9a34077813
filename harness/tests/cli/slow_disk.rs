//! The end of a run whose records cannot be written yet: one of its logs is a named pipe that nobody reads.

use std::io::{BufRead as _, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Starts a run that passes, and returns once it says that it waits for the disk. Also returns its remaining events and
/// its folder.
fn waiting_run(state: &Path) -> (Child, Lines<BufReader<ChildStdout>>, PathBuf) {
    let script = r#"cd "$0"/runs/* && mkfifo output.log && echo hello"#;
    let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
    command.args(["attempt", "--name", "slow", "--time-limit", "5m", "--", "sh", "-c", script]).arg(state);
    command.current_dir(state).env("HARNESS_STATE_DIR", state).env("HARNESS_CACHE_DIR", state.join("cache"));
    let mut run = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(run.stdout.take().unwrap()).lines();
    let warned = events.any(|event| event.unwrap().contains("waiting up to 3 minutes for the disk holding "));
    assert!(warned, "the run did not wait for its disk");
    let folder = std::fs::read_dir(state.join("runs")).unwrap().next().unwrap().unwrap().path();
    (run, events, folder)
}

#[test]
fn verdict_is_written_when_the_disk_answers_again() {
    let state = super::dir();
    let (mut run, _events, folder) = waiting_run(state.path());
    assert_eq!(std::fs::read_to_string(folder.join("output.log")).unwrap(), "hello\n");
    assert_eq!(run.wait().unwrap().code(), Some(0));
    let verdict = std::fs::read_to_string(folder.join("verdict.json")).unwrap();
    assert!(verdict.contains(r#""passed": true"#), "{verdict}");
}

#[test]
fn a_signal_ends_the_wait_for_the_disk() {
    let state = super::dir();
    let (mut run, mut events, _) = waiting_run(state.path());
    let signalled = Instant::now();
    kill(Pid::from_raw(run.id().cast_signed()), Signal::SIGINT).unwrap();
    assert!(events.any(|event| event.unwrap().contains("failed to save the verdict: the disk holding ")));
    assert_eq!(run.wait().unwrap().code(), Some(3));
    assert!(signalled.elapsed() < Duration::from_secs(60), "{:?}", signalled.elapsed());
}
