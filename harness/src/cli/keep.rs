//! Keeps a lab alive after the command that created it exits. This takes two processes: the *owner* of the lab, and a
//! *relay* that represents it in the terminal.
//!
//! VMs die with the process that started them, so a kept lab must be owned by the process that formed it.
//! `harness run --keep` therefore starts a second copy of itself, in a new session, as the owner. The process that the
//! user started becomes the relay: it forwards signals, and exits with the run's exit code when the owner reports that
//! the run is over.
//!
//! A socket pair connects the two, with the owner's end as its standard input. Each detects the other's death when the
//! connection closes. An owner that loses its relay before it has reported tears the lab down.

use std::ffi::CStr;
use std::fmt::Write as _;
use std::io::{self, BufRead as _, Read as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use camino::Utf8Path;
use jiff::Timestamp;
use kvm::PidFd;
use nix::sys::signal::Signal as Sig;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::JoinHandle;

use crate::cli::common::signals::Signals;
use crate::cli::freeze::FreezeRequests;
use lab::{Alarm, AlarmBell, inventory};
use record::blocking::blocking;
use record::error::CommandError;
use record::event::{EventKind, EventSink};
use record::exit::Blame;
use record::{RecordLog, RunDir};
use runner::formation::{LabFate, StartedLab};
use runner::secrets;
use support::text::{human_ms, millis};

/// The variable that makes a process an owner. Only a relay may set it. Children do not inherit it, because an owner's
/// step may start another harness.
pub(super) const OWNER_ENV: &str = "HARNESS_LAB_OWNER";
/// The process name of an owner. `harness guard` identifies owners by it, since other processes cannot read a harness's
/// environment.
pub(super) const OWNER_NAME: &CStr = c"harness-owner";
/// Timeout for updating a lab's record.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a lab that is being frozen may stay past its expiry before `harness clean` stops it.
const FREEZING_MAX: Duration = Duration::from_secs(3600);
/// Time allowed for flushing the log when an owner is aborted.
const ABORT_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum size of `owner.log`. An owner only logs a few lines.
const LOG_MAX_BYTES: u64 = 1024 * 1024;
/// The longest line of `owner.log`.
const LINE_MAX_BYTES: u64 = 8 * 1024;
/// The longest report the relay reads.
const REPORT_MAX_BYTES: u64 = 4096;

/// How a lab is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum KeptAs {
    /// Its machines keep running until `--keep-for` expires
    Running,
    /// Its machines are saved to disk, and can be resumed with `harness thaw`, even days later
    Frozen,
}

/// Whether a lab is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    /// Never: it is torn down with its run.
    Never,
    /// Whatever the run's outcome.
    Always(KeptAs),
    /// If the run did not pass.
    OnFailure(KeptAs),
    /// Frozen, if the run passed.
    FrozenIfPassed,
}

impl Keep {
    /// What becomes of the lab after a run with this outcome. The lab of an interrupted run is never kept.
    pub(super) fn lab_fate(self, passed: bool, interrupted: bool) -> LabFate {
        let kept_as = match self {
            Self::Always(kept_as) => kept_as,
            Self::OnFailure(kept_as) if !passed => kept_as,
            Self::FrozenIfPassed if passed => KeptAs::Frozen,
            Self::Never | Self::OnFailure(_) | Self::FrozenIfPassed => return LabFate::Gone,
        };
        match kept_as {
            _ if interrupted => LabFate::Gone,
            KeptAs::Running => LabFate::Kept,
            KeptAs::Frozen => LabFate::Frozen,
        }
    }

    /// Whether the lab may outlive its run, and so needs an owner process.
    pub(super) fn needs_owner(self) -> bool {
        matches!(self, Self::Always(KeptAs::Running) | Self::OnFailure(KeptAs::Running))
    }
}

/// The message from the owner to the relay when the run is over and the lab is kept.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    exit_code: u8,
}

/// Whether this process was started as an owner.
pub(super) fn is_owner() -> bool {
    secrets::variable(OWNER_ENV).is_some()
}

/// Starts this command again as the owner of its lab, and forwards signals to it until the run is over.
///
/// # Errors
/// Fails if the owner cannot be started or is killed.
pub(super) fn relay() -> Result<u8, CommandError> {
    super::block_on(run_relay())
}

async fn run_relay() -> Result<u8, CommandError> {
    let failed = |what: &str, error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, format!("starting the owner of the lab: {what}"), error)
    };
    let mut signals = Signals::open()?;
    let (ours, theirs) = StdUnixStream::pair().map_err(|error| failed("a socket pair", &error))?;
    ours.set_nonblocking(true).map_err(|error| failed("the socket", &error))?;
    let ours = UnixStream::from_std(ours).map_err(|error| failed("the socket", &error))?;
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_else(|| "harness".into());
    // The owner must outlive this process, so it is not started by the supervisor, whose children die with it. This
    // link points to the running program even if its file has been replaced.
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0(name).args(args).env(OWNER_ENV, "1").envs(secrets::taken()).stdin(OwnedFd::from(theirs));
    let mut owner = command.spawn().map_err(|error| failed("this program", &error))?;
    // `command` still holds the owner's end of the socket.
    drop(command);
    let gone = || std::io::Error::from(std::io::ErrorKind::NotFound);
    let process = owner.id().map_or(Ok(None), PidFd::open).and_then(|process| process.ok_or_else(gone));
    let process = process.map_err(|error| failed("a descriptor of it", &error))?;
    let mut reports = BufReader::new(ours.take(REPORT_MAX_BYTES));
    let mut line = String::new();
    let mut reporting = true;
    loop {
        tokio::select! {
            biased;
            read = reports.read_line(&mut line), if reporting => {
                if read.is_ok() && line.ends_with('\n') {
                    let report: Report = serde_json::from_str(&line)
                        .map_err(|error| CommandError::new(Blame::Harness, "reading the report of the lab's owner", &error))?;
                    return Ok(report.exit_code);
                }
                // No report means that no lab is kept. The owner's exit code is then the run's result.
                reporting = false;
            }
            status = owner.wait(), if !reporting => {
                return status.map_err(|error| failed("waiting for it", &error)).and_then(owner_exit_code);
            }
            signal = signals.next() => {
                // If the owner has just exited, its exit code is picked up above.
                let _ = process.send(signal);
            }
        }
    }
}

/// The exit code of a relay whose owner exited without a report.
fn owner_exit_code(status: ExitStatus) -> Result<u8, CommandError> {
    if let Some(code) = status.code() {
        return u8::try_from(code)
            .map_err(|_| CommandError::plain(Blame::Harness, format!("the owner of the lab ended with {status}")));
    }
    match status.signal().and_then(|signal| Sig::try_from(signal).ok()) {
        // An owner that has no signal handlers yet is killed by the forwarded signals.
        Some(Sig::SIGINT | Sig::SIGTERM | Sig::SIGHUP) => Ok(Blame::Interrupted.exit_code()),
        _ => Err(CommandError::plain(
            Blame::Environment,
            format!("the owner of the lab was killed ({status}); its VMs ended with it"),
        )
        .hint("`harness clean` removes what it left")),
    }
}

/// The owner's end of the socket to its relay.
pub(super) struct RelayLink {
    to_relay: OwnedWriteHalf,
    watch: JoinHandle<()>,
}

impl RelayLink {
    /// Makes this process an owner: it leaves its relay's session, and rings the alarm if the relay dies.
    ///
    /// # Errors
    /// Fails if standard input is not the relay's socket.
    pub(super) fn take(bell: AlarmBell, sink: EventSink) -> Result<Self, CommandError> {
        let failed = |what: &str, error: &(dyn std::error::Error + 'static)| {
            CommandError::new(Blame::Configuration, format!("owning a lab for another process: {what}"), error)
                .hint(format!("{OWNER_ENV} is set by `harness run --keep` for itself; unset it"))
        };
        let socket = std::io::stdin().as_fd().try_clone_to_owned().map_err(|error| failed("standard input", &error))?;
        let socket = StdUnixStream::from(socket);
        // Fails where standard input is not a socket.
        socket.peer_addr().map_err(|error| failed("standard input", &error))?;
        socket.set_nonblocking(true).map_err(|error| failed("standard input", &error))?;
        let (from_relay, to_relay) =
            UnixStream::from_std(socket).map_err(|error| failed("standard input", &error))?.into_split();
        let null = std::fs::File::open("/dev/null").map_err(|error| failed("/dev/null", &error))?;
        nix::unistd::dup2_stdin(&null).map_err(|error| failed("standard input", &error))?;
        // The terminal sends its signals to the relay, which forwards them. The owner must survive the terminal
        // closing.
        nix::unistd::setsid().map_err(|error| failed("a session of its own", &error))?;
        // This is the main thread, so its name is the process name.
        nix::sys::prctl::set_name(OWNER_NAME).map_err(|error| failed("a name for the process", &error))?;
        let watch = tokio::spawn(watch_relay(from_relay, bell, sink));
        Ok(Self { to_relay, watch })
    }

    /// Notifies the relay that the run is over. Returns `false` if the relay is gone.
    async fn report(mut self, exit_code: u8) -> bool {
        self.watch.abort();
        let Ok(mut line) = serde_json::to_string(&Report { exit_code }) else { return false };
        line.push('\n');
        self.to_relay.write_all(line.as_bytes()).await.is_ok()
    }
}

async fn watch_relay(mut from_relay: OwnedReadHalf, bell: AlarmBell, sink: EventSink) {
    let mut byte = [0];
    // The relay never writes, so this returns only when the relay is gone.
    let _ = from_relay.read(&mut byte).await;
    let signal = "the death of the command that started it".to_owned();
    sink.emit(EventKind::Interrupted { signal: signal.clone() });
    bell.ring(Alarm::Interrupted { signal });
}

/// What the command prints, and exits with, when the run is over.
pub(super) struct FinalReport<'a> {
    /// The human-readable summary. Empty if the output is machine-readable.
    pub(super) summary: &'a str,
    /// The run's exit code.
    pub(super) exit_code: u8,
    /// The run's records.
    pub(super) record: &'a RunDir,
}

/// Prints the summary and lets the relay exit. Then keeps the lab until it expires, is frozen, gets a signal, or its
/// last machine stops.
///
/// # Errors
/// Fails if the lab could not be kept, or if parts of it could not be removed at the end.
pub(super) async fn hold(
    mut lab: StartedLab,
    relay: RelayLink,
    keep_for: Duration,
    mut signals: Signals,
    closing: FinalReport<'_>,
) -> Result<(), CommandError> {
    lab.disconnect().await;
    let expires = Timestamp::now() + keep_for;
    let (mut requests, record) = match publish_kept_lab(&lab, expires).await {
        Ok(open) => open,
        Err(error) => {
            super::print(closing.summary);
            let _ = lab.teardown().await;
            return Err(error);
        }
    };
    if !closing.summary.is_empty() {
        super::print(&format!("{}{}", closing.summary, notice(&record, keep_for)));
    }
    // From here on, this process must not write to the command's terminal or pipe.
    let log = closing.record.log("owner.log", LOG_MAX_BYTES);
    if let Err(error) = leave_terminal(log.clone()) {
        let _ = lab.teardown().await;
        return Err(CommandError::new(Blame::Environment, "leaving the terminal", &error));
    }
    let log_line = |text: String| log.line(format!("{} {text}", Timestamp::now()));
    log_line(format!("lab {} is kept until {expires}", lab.id()));
    if relay.report(closing.exit_code).await {
        let socket = requests.socket().to_owned();
        let freeze = async |name: Option<&str>| {
            // Extend the expiry, so that `harness clean` does not stop the lab while it is being frozen.
            let _ = mark_kept(&lab, &socket, expires.max(Timestamp::now() + FREEZING_MAX)).await;
            let frozen = lab.freeze(name, &|waits| log_line(waits.to_owned())).await;
            if let Err(why) = &frozen {
                log_line(format!("the lab is not frozen: {why}"));
                let _ = mark_kept(&lab, &socket, expires).await;
            }
            frozen
        };
        let why = tokio::select! {
            frozen = requests.carry_out(freeze, tokio::time::sleep(keep_for)) => match frozen {
                Some(name) => format!("it is frozen: `harness thaw {name}` resumes it"),
                None => "it has expired".to_owned(),
            },
            signal = signals.next() => format!("{signal}: it is to end"),
            () = lab.wait_all_exited() => "none of its machines runs any more".to_owned(),
        };
        log_line(why);
    } else {
        log_line("the command that started it died before it could be told how the run went".to_owned());
    }
    take_down(lab, signals, closing.record, log_line).await
}

/// Tears down a kept lab, and logs anything that is left behind.
async fn take_down(
    lab: StartedLab,
    mut signals: Signals,
    record: &RunDir,
    log_line: impl Fn(String),
) -> Result<(), CommandError> {
    let supervisor = lab.supervisor().clone();
    // Records inside the lab's folder are removed with it, and logging another line would recreate the folder.
    let records_stay = !record.path().starts_with(lab.dir());
    let _ = record.flush().await;
    let remains = tokio::select! {
        remains = lab.teardown() => remains,
        signal = signals.next() => {
            log_line(format!("{signal}: exiting at once"));
            supervisor.kill_all_now();
            let _ = tokio::time::timeout(ABORT_FLUSH_TIMEOUT, record.flush()).await;
            std::process::exit(i32::from(Blame::Interrupted.exit_code()));
        }
    };
    let log_line = |text: String| {
        if records_stay {
            log_line(text);
        }
    };
    for abandoned in &remains.abandoned {
        log_line(format!("left behind: {abandoned}"));
    }
    let leftovers = remains.leftovers.join("; ");
    if !leftovers.is_empty() {
        log_line(format!("left behind: {leftovers}"));
        return Err(CommandError::plain(Blame::Harness, format!("left behind: {leftovers}")));
    }
    if remains.abandoned.is_empty() {
        log_line("nothing of it is left".to_owned());
    }
    Ok(())
}

/// Listens for requests to freeze the lab, and writes the expiry time to the lab's record.
async fn publish_kept_lab(
    lab: &StartedLab,
    expires: Timestamp,
) -> Result<(FreezeRequests, inventory::LabRecord), CommandError> {
    let failed =
        |error: &(dyn std::error::Error + 'static)| CommandError::new(Blame::Environment, "keeping the lab", error);
    let requests = FreezeRequests::listen(lab.sockets()).map_err(|error| failed(&error))?;
    let record = mark_kept(lab, requests.socket(), expires).await?;
    Ok((requests, record))
}

/// Writes the expiry time to the lab's record.
async fn mark_kept(
    lab: &StartedLab,
    socket: &Utf8Path,
    expires: Timestamp,
) -> Result<inventory::LabRecord, CommandError> {
    let (dir, socket) = (lab.dir().to_owned(), Some(socket.to_owned()));
    let marked =
        tokio::time::timeout(MARK_TIMEOUT, blocking(move || inventory::mark_kept(&dir, expires, socket))).await;
    let marked = marked.map_err(|_| {
        CommandError::plain(Blame::Environment, "keeping the lab: the disk of its folder does not answer")
    })?;
    marked.map_err(|error| CommandError::new(Blame::Environment, "keeping the lab", &error))
}

/// Redirects this process's output to a log, since it no longer owns the terminal. A pipe in between keeps writes from
/// blocking on the log's disk.
fn leave_terminal(log: RecordLog) -> io::Result<()> {
    let (reader, writer) = io::pipe()?;
    std::thread::Builder::new().name("owner log".to_owned()).spawn(move || {
        let mut lines = io::BufReader::new(reader);
        let mut line = Vec::new();
        while lines.by_ref().take(LINE_MAX_BYTES).read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
            log.line(String::from_utf8_lossy(&line).trim_end());
            line.clear();
        }
    })?;
    nix::unistd::dup2_stdout(&writer)?;
    nix::unistd::dup2_stderr(&writer)?;
    Ok(())
}

/// Lists the commands for using the kept lab.
fn notice(record: &inventory::LabRecord, keep_for: Duration) -> String {
    let lab = &record.lab;
    let node = record.nodes.first().map_or("NODE", |node| node.name.as_str());
    let time = human_ms(millis(keep_for));
    let mut out = format!("  kept: lab {lab}, for {time}\n");
    let _ = writeln!(out, "    harness shell {node} --lab {lab}");
    let _ = writeln!(out, "    harness stop {lab}");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeping_depends_on_the_outcome_and_never_follows_an_interruption() {
        let (always, on_failure) = (Keep::Always(KeptAs::Running), Keep::OnFailure(KeptAs::Frozen));
        assert_eq!([true, false].map(|passed| always.lab_fate(passed, false)), [LabFate::Kept; 2]);
        assert_eq!(on_failure.lab_fate(false, false), LabFate::Frozen);
        assert_eq!(on_failure.lab_fate(true, false), LabFate::Gone);
        for keep in [Keep::Never, always, on_failure] {
            assert_eq!([true, false].map(|passed| keep.lab_fate(passed, true)), [LabFate::Gone; 2]);
        }
        assert_eq!(Keep::Never.lab_fate(false, false), LabFate::Gone);
        let formed = [true, false].map(|passed| Keep::FrozenIfPassed.lab_fate(passed, false));
        assert_eq!(formed, [LabFate::Frozen, LabFate::Gone]);
        assert!(always.needs_owner() && !on_failure.needs_owner());
    }

    #[test]
    fn an_owner_that_is_killed_is_never_a_pass() {
        assert_eq!(owner_exit_code(ExitStatus::from_raw(3 << 8)).unwrap(), 3);
        assert_eq!(owner_exit_code(ExitStatus::from_raw(Sig::SIGINT as i32)).unwrap(), 130);
        let error = owner_exit_code(ExitStatus::from_raw(Sig::SIGKILL as i32)).unwrap_err();
        assert_eq!(error.blame, Blame::Environment);
        assert!(error.render().contains("harness clean"), "{}", error.render());
    }

    fn relay() -> (RelayLink, UnixStream, lab::Guard) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (bell, guard) = lab::alarm::alarm();
        let (from_relay, to_relay) = theirs.into_split();
        let (sink, _events) = EventSink::new();
        (RelayLink { to_relay, watch: tokio::spawn(watch_relay(from_relay, bell, sink)) }, ours, guard)
    }

    #[tokio::test]
    async fn a_relay_that_dies_before_the_report_ends_the_run() {
        let (link, relay, guard) = relay();
        assert!(guard.alarm().is_none());
        drop(relay);
        let alarm = guard.wait_for_alarm().await;
        assert!(matches!(&alarm, Alarm::Interrupted { signal } if signal.contains("death")), "{alarm:?}");
        assert!(!link.report(0).await, "nobody was there to be told");
    }

    #[tokio::test]
    async fn a_relay_may_exit_after_the_report() {
        let (link, mut relay, guard) = relay();
        assert!(link.report(1).await);
        let mut received = String::new();
        relay.read_to_string(&mut received).await.unwrap();
        assert_eq!(serde_json::from_str::<Report>(&received).unwrap(), Report { exit_code: 1 });
        drop(relay);
        assert!(guard.alarm().is_none());
    }
}
