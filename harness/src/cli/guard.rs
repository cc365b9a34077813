//! `harness guard`: runs a command for another harness process. When the command exits or that process dies, it
//! terminates everything that the command started, except labs that the command asked to keep.
//!
//! The kernel can kill a child when its parent dies, but not the child's descendants, and a process killed with SIGKILL
//! cannot clean up. So there are two processes, each a `harness guard`:
//!
//! | process | group | what it does |
//! |---|---|---|
//! | the front | its own | passes on the command's exit code; the harness signals its group |
//! | the sweeper, its child | its own | starts the command in the front's group; kills what is left |
//!
//! The sweeper is a child subreaper, so the command's descendants stay below it even if they start a new session.
//! Signals to the command's group do not reach the sweeper. It detects the harness's exit through its standard input, a
//! pipe that the harness holds open.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::Stdio;
use std::time::Duration;

use camino::Utf8PathBuf;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpgrp};
use record::error::CommandError;
use record::exit::Blame;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::block_on;
use crate::cli::keep;
use runner::signals::Signals;

/// The offset that a shell adds to the number of the signal that killed a program.
const SIGNALLED: i32 = 128;
/// Time allowed for the command's leftover processes to exit after SIGTERM, and after SIGKILL.
const GRACE: Duration = Duration::from_secs(3);
const KILL_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    harness guard -- go test ./...")]
pub(super) struct Args {
    /// File to write the error to if the command fails to start
    #[arg(long, value_name = "PATH")]
    start_error: Option<Utf8PathBuf>,
    /// The process group to start the command in (internal)
    #[arg(long, value_name = "ID")]
    group: Option<i32>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

pub(super) fn run(args: &Args) -> Result<u8, CommandError> {
    match args.group {
        None => block_on(front(args)),
        Some(group) => block_on(sweeper(args, group)),
    }
}

fn failed(doing: &str, error: &(dyn std::error::Error + 'static)) -> CommandError {
    CommandError::new(Blame::Environment, doing, error)
}

async fn front(args: &Args) -> Result<u8, CommandError> {
    let starting = |error: std::io::Error| failed("failed to start a guard process", &error);
    // Catch signals so that they do not kill this process. The command gets them too, and the sweeper exits when the
    // command does.
    let mut signals = Signals::open()?;
    // The harness set a parent-death signal for this process. Clear it: the command's group needs this process's id
    // until the sweeper is done.
    prctl::set_pdeathsig(None).map_err(|error| failed("failed to clear the parent-death signal", &error))?;
    let mut sweeper = tokio::process::Command::new("/proc/self/exe");
    sweeper.arg("guard").arg(format!("--group={}", getpgrp()));
    sweeper.args(args.start_error.iter().map(|path| format!("--start-error={path}")));
    let mut sweeper = match sweeper.arg("--").args(&args.command).process_group(0).spawn() {
        Ok(sweeper) => sweeper,
        Err(error) => return not_started(args, &error),
    };
    loop {
        tokio::select! {
            status = sweeper.wait() => {
                let status = status.map_err(starting)?;
                return Ok(exit_code(status.code(), status.signal()));
            }
            _ = signals.next() => {}
        }
    }
}

async fn sweeper(args: &Args, group: i32) -> Result<u8, CommandError> {
    let Some((program, arguments)) = args.command.split_first() else { return Ok(Blame::Configuration.exit_code()) };
    prctl::set_child_subreaper(true).map_err(|error| failed("failed to become a subreaper", &error))?;
    let ended = signal(SignalKind::child()).map_err(|error| failed("failed to listen for signals", &error))?;
    let mut command = std::process::Command::new(program);
    let started = match command.args(arguments).stdin(Stdio::null()).process_group(group).spawn() {
        Ok(started) => started,
        Err(error) => return not_started(args, &error),
    };
    let program = Pid::from_raw(started.id().cast_signed());
    let mut children = Children { program, status: None, ended };
    // Nothing is ever written to standard input, so this returns when the process that holds the pipe open is gone.
    let gone = tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0]));
    let is_orphan = tokio::select! {
        () = children.wait_for_program() => false,
        _ = gone => true,
    };
    let all_ended = !is_orphan && children.terminate_all(Signal::SIGTERM, GRACE).await;
    if !all_ended && !children.terminate_all(Signal::SIGKILL, KILL_WAIT).await {
        let left = children.running().iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        tracing::error!(%left, "failed to kill processes started by the command");
    }
    Ok(match children.status {
        Some(WaitStatus::Exited(_, code)) => exit_code(Some(code), None),
        Some(WaitStatus::Signaled(_, signal, _)) => exit_code(None, Some(signal as i32)),
        _ => u8::MAX,
    })
}

/// Reports to the harness why the command could not be started.
fn not_started(args: &Args, error: &std::io::Error) -> Result<u8, CommandError> {
    let Some(path) = &args.start_error else {
        return Err(failed(&format!("failed to start {}", args.command.join(" ")), error));
    };
    // The errno comes first, because it determines the blame.
    let message = format!("{}\n{error}", error.raw_os_error().unwrap_or_default());
    std::fs::write(path, message).map_err(|error| failed(&format!("failed to write {path}"), &error))?;
    Ok(Blame::Environment.exit_code())
}

fn exit_code(code: Option<i32>, signal: Option<i32>) -> u8 {
    let code = code.or_else(|| signal.map(|signal| SIGNALLED + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// The command's process and its orphaned descendants. Only this type reaps them, so their pids cannot be reused before
/// then.
struct Children {
    program: Pid,
    /// The exit status of the command's process.
    status: Option<WaitStatus>,
    /// Fires when a child has exited.
    ended: tokio::signal::unix::Signal,
}

impl Children {
    /// Reaps the children that have exited. Returns whether any remain.
    fn reap(&mut self) -> bool {
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) => return true,
                Ok(status) if status.pid() == Some(self.program) => self.status = Some(status),
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return false,
            }
        }
    }

    async fn wait_for_program(&mut self) {
        while self.reap() && self.status.is_none() {
            self.ended.recv().await;
        }
    }

    /// Signals every child, including those that are orphaned in the meantime. Returns whether all exited in time.
    async fn terminate_all(&mut self, signal: Signal, limit: Duration) -> bool {
        let all_ended = async {
            let mut signalled = BTreeSet::new();
            while self.reap() {
                let running = self.running();
                if running.is_empty() {
                    return;
                }
                for pid in running {
                    if signalled.insert(pid) {
                        let _ = kill(pid, signal);
                    }
                }
                self.ended.recv().await;
            }
        };
        tokio::time::timeout(limit, all_ended).await.is_ok()
    }

    /// The children to terminate with the command: all except the owners of kept labs.
    fn running(&self) -> Vec<Pid> {
        let (own, owner) = (std::process::id().to_string(), keep::OWNER_NAME.to_str().ok());
        let processes = std::fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
        let children = processes.filter(|process| {
            let status = std::fs::read_to_string(process.path().join("status")).unwrap_or_default();
            let of = |field: &str| status.lines().find_map(|line| line.strip_prefix(field)).map(str::trim);
            of("PPid:") == Some(&own) && of("Name:") != owner
        });
        children.filter_map(|child| child.file_name().to_str()?.parse().ok().map(Pid::from_raw)).collect()
    }
}
