//! Starts programs that cannot outlive the stand-in. Real k3s embeds them, so they end with it even after a SIGKILL.

use std::ffi::OsStr;
use std::process::Stdio;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use tokio::process::Command;

/// A command that gets SIGKILL when the stand-in exits, and that cannot notify systemd.
#[expect(unsafe_code, reason = "BusyBox's setpriv has no --pdeathsig, so it takes a hook between fork and exec")]
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // SAFETY: the hook makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)) };
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    command
}
