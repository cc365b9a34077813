//! Runs a command with the user's shell, as an SSH server would: on pipes, or on a pseudo-terminal.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::protocol::{Frame, Kind, Terminal};
use crate::server::{Stream, background};
use crate::sys;

/// How long a terminal stays open after its command, if a process that was left behind holds it.
const TERMINAL_LINGER: Duration = Duration::from_secs(2);
/// More than Linux buffers for a terminal.
const TERMINAL_BUFFER_BYTES: usize = 128 * 1024;
/// How often a silent terminal is checked for the end of its command.
const TERMINAL_POLL_MS: i32 = 500;

/// The account that the agent runs as.
pub(crate) struct User {
    name: String,
    pub(crate) home: PathBuf,
    shell: PathBuf,
}

impl User {
    /// Reads `/etc/passwd`. A static program cannot use the guest's name services.
    pub(crate) fn current() -> Self {
        let uid = Path::new("/proc/self").metadata().map_or(0, |own| own.uid()).to_string();
        let table = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let entry = table.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
            [name, _, id, _, _, home, shell] if id == uid => Some((name, home, shell)),
            _ => None,
        });
        let (name, home, shell) = entry.unwrap_or(("root", "/root", ""));
        let is_shell = Path::new(shell).is_file() && !shell.ends_with("/nologin") && !shell.ends_with("/false");
        let home = if Path::new(home).is_dir() { home } else { "/" };
        Self { name: name.to_owned(), home: home.into(), shell: if is_shell { shell } else { "/bin/sh" }.into() }
    }
}

fn shell(line: &[u8]) -> Command {
    let User { name, home, shell } = User::current();
    let mut command = Command::new(&shell);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("USER", &name).env("LOGNAME", &name).env("HOME", &home).env("SHELL", &shell).current_dir(&home);
    if line.is_empty() {
        command.arg0(format!("-{}", shell.file_name().unwrap_or_default().display()));
    } else {
        command.arg("-c").arg(OsStr::from_bytes(line));
    }
    command
}

/// Runs a command in a process group of its own. If the host closes the stream, the command loses its pipes and runs on.
pub(crate) fn run(stream: &Arc<Stream>, line: &[u8], input: &Receiver<Frame>) -> io::Result<()> {
    let mut child =
        shell(line).process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (Some(stdin), Some(stdout), Some(stderr)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };
    let (sending, sent) = mpsc::sync_channel(0);
    send_in_background(stream, Kind::Data, stdout, sending.clone())?;
    send_in_background(stream, Kind::Stderr, stderr, sending)?;
    close_after(stream, child, sent, Arc::default())?;
    stream.receive_all(input, stdin, |_| ());
    Ok(())
}

/// Runs a command on a new terminal, which hangs up when the host closes the stream.
pub(crate) fn run_on(
    terminal: &Terminal,
    stream: &Arc<Stream>,
    line: &[u8],
    input: &Receiver<Frame>,
) -> io::Result<()> {
    let (master, slave) = sys::open_terminal()?;
    sys::resize(&master, terminal.columns, terminal.rows)?;
    let mut command = shell(line);
    command.env("TERM", &terminal.name).stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
    let child = sys::in_own_session(&mut command).spawn()?;
    // It holds the terminal open.
    drop(command);
    let group = child.id();
    stream.on_close(move || sys::hang_up(group));
    let (sending, sent) = mpsc::sync_channel(0);
    let exited = Arc::<OnceLock<Instant>>::default();
    let output = TerminalOutput { master: master.try_clone()?, exited: Arc::clone(&exited), late_bytes: 0 };
    send_in_background(stream, Kind::Data, output, sending)?;
    close_after(stream, child, sent, exited)?;
    stream.receive_all(input, &master, |frame| {
        let size = String::from_utf8_lossy(&frame.payload);
        if let Some((Ok(columns), Ok(rows))) = size.split_once(' ').map(|(one, other)| (one.parse(), other.parse())) {
            let _ = sys::resize(&master, columns, rows);
        }
    });
    Ok(())
}

/// The output of a terminal. Once the command has been gone for [`TERMINAL_LINGER`], it ends with what is still buffered,
/// however slowly the host takes that.
struct TerminalOutput {
    master: File,
    exited: Arc<OnceLock<Instant>>,
    /// What has been read since then.
    late_bytes: usize,
}

impl io::Read for TerminalOutput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.exited.get().is_none_or(|exited| exited.elapsed() < TERMINAL_LINGER) {
            if sys::is_readable(&self.master, TERMINAL_POLL_MS)? {
                return self.master.read(buffer);
            }
        }
        if self.late_bytes >= TERMINAL_BUFFER_BYTES || !sys::is_readable(&self.master, 0)? {
            return Ok(0);
        }
        self.master.read(buffer).inspect(|count| self.late_bytes += count)
    }
}

/// Sends an output, and then drops `sending`.
fn send_in_background(
    stream: &Arc<Stream>,
    kind: Kind,
    output: impl io::Read + Send + 'static,
    sending: mpsc::SyncSender<()>,
) -> io::Result<()> {
    let stream = Arc::clone(stream);
    background(move || {
        stream.send_all(kind, output);
        drop(sending);
    })
}

/// Reports the command's end, and notes its time in `exited`. Then closes the stream once its outputs have been `sent`.
fn close_after(
    stream: &Arc<Stream>,
    mut child: Child,
    sent: Receiver<()>,
    exited: Arc<OnceLock<Instant>>,
) -> io::Result<()> {
    let stream = Arc::clone(stream);
    background(move || {
        let status = child.wait().map(|status| (status.code(), status.signal()));
        exited.get_or_init(Instant::now);
        // Its process id may be reused from now on.
        stream.on_close(|| ());
        match status {
            Ok((Some(code), _)) => stream.send(Kind::Exited, code.to_string().as_bytes()),
            Ok((_, Some(signal))) => stream.send(Kind::Killed, signal.to_string().as_bytes()),
            _ => {}
        }
        let _ = sent.recv();
        stream.send(Kind::Close, b"");
    })
}
