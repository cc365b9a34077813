//! Keeps a lab alive after the command that created it exits. This takes two processes: the *owner* of the lab, and a
//! *foreground* process that represents it in the terminal.
//!
//! VMs die with the process that started them, so a kept lab must be owned by the process that formed it. `harness run
//! --keep` therefore starts a second copy of itself, in a new session, as the owner. The process that the user started
//! becomes the foreground process: it forwards signals, and exits with the run's exit code when the owner reports that
//! the run is over.
//!
//! A socket pair connects the two, with the owner's end as its standard input. Each detects the other's death when the
//! connection closes. An owner that loses its foreground process before it has reported tears the lab down.

use std::ffi::CStr;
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
use tokio::time::{Instant, timeout_at};

use super::freeze_requests::FreezeRequests;
use super::kept_steps::KeptSteps;
use super::session::Session;
use super::started_lab::StartedLab;
use crate::secrets;
use crate::signals::Signals;
use crate::steps::client::Listener;
use crate::steps::proxy::{Proxy, Routes};
use lab::{Alarm, AlarmBell, inventory};
use record::RecordLog;
use record::blocking::blocking;
use record::error::CommandError;
use record::event::{EventKind, EventSink};
use record::exit::Blame;

/// The variable that makes a process an owner. Only a foreground process may set it. Children do not inherit it,
/// because an owner's step may start another harness.
pub const OWNER_ENV: &str = "HARNESS_LAB_OWNER";
/// The process name of an owner. `harness guard` identifies owners by it, since other processes cannot read a harness's
/// environment.
pub const OWNER_NAME: &CStr = c"harness-owner";
/// Timeout for updating a lab's record.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a lab that is being frozen may stay past its expiry before `harness clean` stops it.
const FREEZING_MAX: Duration = Duration::from_secs(3600);
/// Time allowed for flushing the log when an owner is aborted.
const ABORT_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum size of `owner.log`. An owner only logs a few lines.
const LOG_MAX_BYTES: u64 = 1024 * 1024;
/// The name of the socket for steps, among those of a lab.
const STEP_SOCKET: &str = "steps";
/// The longest line of `owner.log`.
const LINE_MAX_BYTES: u64 = 8 * 1024;
/// The longest report the foreground process reads.
const REPORT_MAX_BYTES: u64 = 4096;

/// The message from the owner to the foreground process when the run is over and the lab is kept.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    exit_code: u8,
}

/// Whether this process was started as an owner.
pub fn is_owner() -> bool {
    secrets::variable(OWNER_ENV).is_some()
}

/// Starts this command again as the owner of its lab, and forwards signals to it until the run is over.
///
/// # Errors
/// Fails if the owner cannot be started or is killed.
pub fn foreground() -> Result<u8, CommandError> {
    crate::runtime::block_on(run_foreground())
}

async fn run_foreground() -> Result<u8, CommandError> {
    let failed = |what: &str, error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, format!("failed to start the lab's background process: {what}"), error)
    };
    let mut signals = Signals::open()?;
    let (ours, theirs) = StdUnixStream::pair().map_err(|error| failed("socketpair", &error))?;
    ours.set_nonblocking(true).map_err(|error| failed("socket", &error))?;
    let ours = UnixStream::from_std(ours).map_err(|error| failed("socket", &error))?;
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_else(|| "harness".into());
    // The owner must outlive this process, so it is not started by the supervisor, whose children die with it. This
    // link points to the running program even if its file has been replaced.
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0(name).args(args).env(OWNER_ENV, "1").envs(secrets::taken()).stdin(OwnedFd::from(theirs));
    let mut owner = command.spawn().map_err(|error| failed("spawn", &error))?;
    // `command` still holds the owner's end of the socket.
    drop(command);
    let gone = || std::io::Error::from(std::io::ErrorKind::NotFound);
    let process = owner.id().map_or(Ok(None), PidFd::open).and_then(|process| process.ok_or_else(gone));
    let process = process.map_err(|error| failed("pidfd_open", &error))?;
    let mut reports = BufReader::new(ours.take(REPORT_MAX_BYTES));
    let mut line = String::new();
    let mut reporting = true;
    loop {
        tokio::select! {
            biased;
            read = reports.read_line(&mut line), if reporting => {
                if read.is_ok() && line.ends_with('\n') {
                    let report: Report = serde_json::from_str(&line)
                        .map_err(|error| CommandError::new(Blame::Harness, "failed to read the result from the lab's background process", &error))?;
                    return Ok(report.exit_code);
                }
                // No report means that no lab is kept. The owner's exit code is then the run's result.
                reporting = false;
            }
            status = owner.wait(), if !reporting => {
                return status.map_err(|error| failed("wait", &error)).and_then(owner_exit_code);
            }
            signal = signals.next() => {
                // If the owner has just exited, its exit code is picked up above.
                let _ = process.send(signal);
            }
        }
    }
}

/// The exit code of a foreground process whose owner exited without a report.
fn owner_exit_code(status: ExitStatus) -> Result<u8, CommandError> {
    if let Some(code) = status.code() {
        return u8::try_from(code).map_err(|_| {
            CommandError::plain(Blame::Harness, format!("the lab's background process ended with {status}"))
        });
    }
    match status.signal().and_then(|signal| Sig::try_from(signal).ok()) {
        // An owner that has no signal handlers yet is killed by the forwarded signals.
        Some(Sig::SIGINT | Sig::SIGTERM | Sig::SIGHUP) => Ok(Blame::Interrupted.exit_code()),
        _ => Err(CommandError::plain(
            Blame::Environment,
            format!("the lab's background process was killed ({status}), and its VMs with it"),
        )
        .hint("run `harness clean` to remove its files")),
    }
}

/// The owner's end of the socket to its foreground process.
pub(super) struct ForegroundLink {
    to_foreground: OwnedWriteHalf,
    watch: JoinHandle<()>,
}

impl ForegroundLink {
    /// Makes this process an owner: it leaves its foreground process's session, and rings the alarm if the foreground
    /// process dies.
    ///
    /// # Errors
    /// Fails if standard input is not the foreground process's socket.
    pub(super) fn take(session: &Session) -> Result<Self, CommandError> {
        let failed = |what: &str, error: &(dyn std::error::Error + 'static)| {
            CommandError::new(Blame::Configuration, format!("failed to detach from the terminal: {what}"), error)
                .hint(format!("{OWNER_ENV} is for internal use by `harness run --keep`; unset it"))
        };
        let socket = std::io::stdin().as_fd().try_clone_to_owned().map_err(|error| failed("standard input", &error))?;
        let socket = StdUnixStream::from(socket);
        // Fails where standard input is not a socket.
        socket.peer_addr().map_err(|error| failed("standard input", &error))?;
        socket.set_nonblocking(true).map_err(|error| failed("standard input", &error))?;
        let (from_foreground, to_foreground) =
            UnixStream::from_std(socket).map_err(|error| failed("standard input", &error))?.into_split();
        let null = std::fs::File::open("/dev/null").map_err(|error| failed("/dev/null", &error))?;
        nix::unistd::dup2_stdin(&null).map_err(|error| failed("standard input", &error))?;
        // The terminal sends its signals to the foreground process, which forwards them. The owner must survive the
        // terminal closing.
        nix::unistd::setsid().map_err(|error| failed("setsid", &error))?;
        // This is the main thread, so its name is the process name.
        nix::sys::prctl::set_name(OWNER_NAME).map_err(|error| failed("prctl", &error))?;
        let watch = tokio::spawn(watch_foreground(from_foreground, session.bell.clone(), session.sink.clone()));
        Ok(Self { to_foreground, watch })
    }

    /// Notifies the foreground process that the run is over. Returns `false` if the foreground process is gone.
    async fn report(mut self, exit_code: u8) -> bool {
        self.watch.abort();
        let Ok(mut line) = serde_json::to_string(&Report { exit_code }) else { return false };
        line.push('\n');
        self.to_foreground.write_all(line.as_bytes()).await.is_ok()
    }
}

async fn watch_foreground(mut from_foreground: OwnedReadHalf, bell: AlarmBell, sink: EventSink) {
    let mut byte = [0];
    // The foreground process never writes, so this returns only when the foreground process is gone.
    let _ = from_foreground.read(&mut byte).await;
    let signal = "the parent process exiting".to_owned();
    sink.emit(EventKind::Interrupted { signal: signal.clone() });
    bell.ring(Alarm::Interrupted { signal });
}

/// Calls `show_result`, and lets the foreground process exit with `exit_code`. Then runs the steps of clients until the lab
/// expires, is frozen, gets a signal, or its last machine stops.
///
/// # Errors
/// Fails if the lab could not be kept, or if parts of it could not be removed at the end.
pub(super) async fn hold(
    (mut lab, mut steps): (StartedLab, KeptSteps),
    foreground: ForegroundLink,
    keep_for: Duration,
    mut signals: Signals,
    show_result: impl FnOnce(),
    exit_code: u8,
) -> Result<(), CommandError> {
    let routes = Routes::through_any(&steps.cx.plan, &lab.guests);
    let expires = Timestamp::now() + keep_for;
    let (mut requests, clients, proxy, record) = match publish_kept_lab(&lab, routes, expires).await {
        Ok(open) => open,
        Err(error) => {
            show_result();
            let _ = lab.teardown().await;
            return Err(error);
        }
    };
    show_result();
    lab.session.runner.output.on_lab_kept(&record, keep_for);
    // From here on, this process must not write to the command's terminal or pipe.
    let log = lab.record.log("owner.log", LOG_MAX_BYTES);
    if let Err(error) = leave_terminal(log.clone()) {
        let _ = lab.teardown().await;
        return Err(CommandError::new(Blame::Environment, "failed to detach from the terminal", &error));
    }
    let log_line = |text: String| log.line(format!("{} {text}", Timestamp::now()));
    log_line(format!("keeping lab {} until {expires}", lab.dirs.id()));
    if foreground.report(exit_code).await {
        let kept = Kept { requests: &mut requests, clients, proxy, expires, until: Instant::now() + keep_for };
        let why = tokio::select! {
            why = Box::pin(kept.serve(&mut lab, &mut steps, &log_line)) => why,
            signal = signals.next() => format!("{signal}: stopping the lab"),
        };
        log_line(why);
    } else {
        log_line("the parent process died before it received the result".to_owned());
    }
    drop(steps);
    take_down(lab, signals, log_line).await
}

/// What a kept lab offers to other processes, and until when.
struct Kept<'a> {
    requests: &'a mut FreezeRequests,
    clients: Listener,
    proxy: Proxy,
    expires: Timestamp,
    until: Instant,
}

impl Kept<'_> {
    /// Serves one process at a time, so that no lab is frozen in the middle of a step. Returns why the lab ends.
    async fn serve(self, lab: &mut StartedLab, steps: &mut KeptSteps, log_line: &impl Fn(String)) -> String {
        let Self { requests, clients, proxy, expires, until } = self;
        let socket = requests.socket().to_owned();
        loop {
            let freeze = async |name: Option<&str>| {
                // Extend the expiry, so that `harness clean` does not stop the lab while it is being frozen.
                let _ = mark_kept(lab, &socket, &proxy, expires.max(Timestamp::now() + FREEZING_MAX)).await;
                let frozen = lab.freeze(name, &|waits| log_line(waits.to_owned())).await;
                if let Err(why) = &frozen {
                    log_line(format!("failed to freeze the lab: {why}"));
                    let _ = mark_kept(lab, &socket, &proxy, expires).await;
                }
                frozen
            };
            let mut client = None;
            let client_or_expiry = async { client = timeout_at(until, clients.accept()).await.ok() };
            let frozen = tokio::select! {
                frozen = requests.serve(freeze, client_or_expiry) => frozen,
                () = lab.lab.wait_all_exited() => return "all machines have stopped".to_owned(),
            };
            if let Some(name) = frozen {
                return format!("the lab is frozen; resume it with `harness thaw {name}`");
            }

            let served = async { timeout_at(until, Box::pin(steps.serve(lab, client?))).await.ok() };
            if served.await.is_none() {
                return "the lab has expired".to_owned();
            }
        }
    }
}

/// Tears down a kept lab, and logs anything that is left behind.
async fn take_down(lab: StartedLab, mut signals: Signals, log_line: impl Fn(String)) -> Result<(), CommandError> {
    let supervisor = lab.session.supervisor.clone();
    let record = lab.record.clone();
    // Records inside the lab's folder are removed with it, and logging another line would recreate the folder.
    let records_stay = !record.path().starts_with(lab.dir());
    let _ = record.flush().await;
    let remains = tokio::select! {
        remains = lab.teardown() => remains,
        signal = signals.next() => {
            log_line(format!("{signal}: exiting immediately"));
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
        log_line("the lab was removed".to_owned());
    }
    Ok(())
}

/// Listens for steps and for requests to freeze the lab, opens the proxy into it, and writes all that to the lab's record.
async fn publish_kept_lab(
    lab: &StartedLab,
    routes: Routes,
    expires: Timestamp,
) -> Result<(FreezeRequests, Listener, Proxy, inventory::LabRecord), CommandError> {
    let failed = |error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, "failed to keep the lab", error)
    };
    let requests = FreezeRequests::listen(lab.dirs.sockets()).map_err(|error| failed(&error))?;
    let clients = Listener::bind(&lab.dirs.sockets().join(STEP_SOCKET)).map_err(|error| failed(&error))?;
    let proxy = Proxy::open(routes).await?;
    let record = mark_kept(lab, requests.socket(), &proxy, expires).await?;
    Ok((requests, clients, proxy, record))
}

/// Writes the expiry time to the lab's record.
async fn mark_kept(
    lab: &StartedLab,
    socket: &Utf8Path,
    proxy: &Proxy,
    expires: Timestamp,
) -> Result<inventory::LabRecord, CommandError> {
    let dir = lab.dir().to_owned();
    let sockets = [Some(socket.to_owned()), Some(lab.dirs.sockets().join(STEP_SOCKET))];
    let proxy = Some(proxy.url.clone());
    let marked =
        tokio::time::timeout(MARK_TIMEOUT, blocking(move || inventory::mark_kept(&dir, expires, sockets, proxy))).await;
    let marked = marked
        .map_err(|_| CommandError::plain(Blame::Environment, "failed to keep the lab: its disk is not responding"))?;
    marked.map_err(|error| CommandError::new(Blame::Environment, "failed to keep the lab", &error))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_is_killed_is_never_a_pass() {
        assert_eq!(owner_exit_code(ExitStatus::from_raw(3 << 8)).unwrap(), 3);
        assert_eq!(owner_exit_code(ExitStatus::from_raw(Sig::SIGINT as i32)).unwrap(), 130);
        let error = owner_exit_code(ExitStatus::from_raw(Sig::SIGKILL as i32)).unwrap_err();
        assert_eq!(error.blame, Blame::Environment);
        assert!(error.render().contains("harness clean"), "{}", error.render());
    }

    fn foreground() -> (ForegroundLink, UnixStream, lab::Guard) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (bell, guard) = lab::alarm::alarm();
        let (from_foreground, to_foreground) = theirs.into_split();
        let (sink, _events) = EventSink::new();
        (
            ForegroundLink { to_foreground, watch: tokio::spawn(watch_foreground(from_foreground, bell, sink)) },
            ours,
            guard,
        )
    }

    #[tokio::test]
    async fn a_foreground_process_that_dies_before_the_report_ends_the_run() {
        let (link, foreground, guard) = foreground();
        assert!(guard.alarm().is_none());
        drop(foreground);
        let alarm = guard.wait_for_alarm().await;
        assert!(matches!(&alarm, Alarm::Interrupted { signal } if signal.contains("parent")), "{alarm:?}");
        assert!(!link.report(0).await, "nobody was there to be told");
    }

    #[tokio::test]
    async fn a_foreground_process_may_exit_after_the_report() {
        let (link, mut foreground, guard) = foreground();
        assert!(link.report(1).await);
        let mut received = String::new();
        foreground.read_to_string(&mut received).await.unwrap();
        assert_eq!(serde_json::from_str::<Report>(&received).unwrap(), Report { exit_code: 1 });
        drop(foreground);
        assert!(guard.alarm().is_none());
    }
}
