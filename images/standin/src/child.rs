//! Starts programs that cannot outlive the stand-in. Real k3s embeds them, so they end with it even after a SIGKILL.

use std::ffi::OsStr;
use std::process::Stdio;

use nix::errno::Errno;
use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use tokio::process::Command;

/// How late a Go program's timers may fire, in nanoseconds. After every event, its monitor thread sleeps dozens of times
/// for 20 µs. With the kernel's default, an idle etcd wakes up 500 times a second; with this, 80 times.
const TIMER_SLACK_NS: u64 = 20_000_000;

/// A command that gets SIGKILL when the stand-in exits, and that cannot notify systemd.
#[expect(unsafe_code, reason = "BusyBox's setpriv has no --pdeathsig, so it takes a hook between fork and exec")]
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // SAFETY: the hook makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)) };
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Gives a command [`TIMER_SLACK_NS`].
#[expect(unsafe_code, reason = "the slack must be set before the program starts its threads")]
pub(crate) fn with_timer_slack(command: &mut Command) -> &mut Command {
    // SAFETY: the hook makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(prctl::set_timerslack(TIMER_SLACK_NS)?)) }
}

/// Keeps a command from preempting others when it wakes up. Each switch between processes flushes an emulator's TLB.
#[expect(unsafe_code, reason = "nix has no sched_setscheduler, and a guest may have no chrt")]
pub(crate) fn in_batch_mode(command: &mut Command) -> &mut Command {
    // SAFETY: the hook makes one system call, with a pointer to a local value for which zeros are valid.
    unsafe {
        command.pre_exec(|| {
            Errno::result(libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed()))?;
            Ok(())
        })
    }
}
