//! Tests that a guarded command's descendants die with it, even those in a separate session.

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Starts a guarded script as the harness does, and returns it with its output after the first line.
fn guarded(script: &str) -> (Child, BufReader<ChildStdout>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
    command.args(["guard", "--", "sh", "-c", script]).process_group(0);
    let mut guard = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(guard.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    (guard, output)
}

/// Asserts that every process that holds the output pipe exits, long before its `sleep` is over.
#[track_caller]
fn wait_for_all(mut output: BufReader<ChildStdout>) {
    let (sender, closed) = mpsc::channel();
    std::thread::spawn(move || sender.send(output.read_to_end(&mut Vec::new())));
    closed.recv_timeout(Duration::from_secs(60)).expect("a process of the command is left").unwrap();
}

#[test]
fn nothing_is_left_when_the_command_has_ended() {
    let (mut guard, output) = guarded("setsid sleep 1000 & echo started; exit 7");
    let _held_open = guard.stdin.take();
    wait_for_all(output);
    assert_eq!(guard.wait().unwrap().code(), Some(7));
}

#[test]
fn nothing_is_left_when_the_harness_is_gone() {
    let (mut guard, output) = guarded("trap '' TERM; setsid sleep 1000 & echo started; sleep 1000");
    drop(guard.stdin.take());
    wait_for_all(output);
    guard.wait().unwrap();
}

#[test]
fn nothing_is_left_when_the_harness_kills_the_commands_group() {
    let (mut guard, output) = guarded("setsid sleep 1000 & echo started; sleep 1000");
    let _held_open = guard.stdin.take();
    killpg(Pid::from_raw(guard.id().cast_signed()), Signal::SIGKILL).unwrap();
    wait_for_all(output);
    assert_eq!(guard.wait().unwrap().signal(), Some(Signal::SIGKILL as i32));
}

/// A `host` step may itself be a harness that keeps a lab.
#[test]
fn children_of_a_lab_owner_are_not_owners() {
    let mut guard = Command::new(env!("CARGO_BIN_EXE_harness"));
    guard.args(["guard", "--", "env"]).env("HARNESS_LAB_OWNER", "1").env("OF_THE_USER", "seen");
    let mut guard = guard.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let _held_open = guard.stdin.take();
    let variables = String::from_utf8(guard.wait_with_output().unwrap().stdout).unwrap();
    assert!(variables.contains("OF_THE_USER=seen") && !variables.contains("HARNESS_LAB_OWNER"), "{variables}");
}
