//! The one place of this crate with unsafe code: the system calls that `std` lacks. Their numbers are the same on x86_64
//! and on aarch64.
#![expect(
    unsafe_code,
    reason = "the agent is built without dependencies, so it declares four functions of the C library"
)]

use std::ffi::{c_int, c_short, c_ulong};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

const O_NOCTTY: c_int = 0o400;
const POLLIN: c_short = 1;
const SIGHUP: c_int = 1;
const TIOCSCTTY: c_ulong = 0x540e;
const TIOCSWINSZ: c_ulong = 0x5414;
const TIOCGPTN: c_ulong = 0x8004_5430;
const TIOCSPTLCK: c_ulong = 0x4004_5431;
const RNDRESEEDCRNG: c_ulong = 0x5207;

#[repr(C)]
struct PollFd {
    fd: c_int,
    events: c_short,
    returned: c_short,
}

unsafe extern "C" {
    fn poll(fds: *mut PollFd, count: c_ulong, timeout_ms: c_int) -> c_int;
    fn ioctl(fd: c_int, request: c_ulong, ...) -> c_int;
    safe fn setsid() -> c_int;
    safe fn killpg(group: c_int, signal: c_int) -> c_int;
}

fn checked(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// One of the requests above. None reads or writes more than eight bytes.
fn control(fd: RawFd, request: c_ulong, argument: Option<&mut [u8; 8]>) -> io::Result<()> {
    let argument = argument.map_or(std::ptr::null_mut(), |bytes| bytes.as_mut_ptr());
    // SAFETY: the pointer is null for a request that takes none, or else leads to enough writable memory.
    checked(unsafe { ioctl(fd, request, argument) })
}

/// A new pseudo-terminal: its master and its slave (pts(4)).
pub(crate) fn open_terminal() -> io::Result<(File, File)> {
    let open = |path: &str| File::options().read(true).write(true).custom_flags(O_NOCTTY).open(path);
    let (master, mut number) = (open("/dev/ptmx")?, [0; 8]);
    control(master.as_raw_fd(), TIOCSPTLCK, Some(&mut [0; 8]))?;
    control(master.as_raw_fd(), TIOCGPTN, Some(&mut number))?;
    let [a, b, c, d, ..] = number;
    Ok((master, open(&format!("/dev/pts/{}", u32::from_ne_bytes([a, b, c, d])))?))
}

pub(crate) fn resize(terminal: &File, columns: u16, rows: u16) -> io::Result<()> {
    let ([a, b], [c, d]) = (rows.to_ne_bytes(), columns.to_ne_bytes());
    control(terminal.as_raw_fd(), TIOCSWINSZ, Some(&mut [a, b, c, d, 0, 0, 0, 0]))
}

/// Waits until a read would not block. Returns `false` after `timeout_ms`.
pub(crate) fn is_readable(file: &File, timeout_ms: c_int) -> io::Result<bool> {
    let mut fd = PollFd { fd: file.as_raw_fd(), events: POLLIN, returned: 0 };
    // SAFETY: the pointer leads to one entry, as the count says.
    checked(unsafe { poll(&raw mut fd, 1, timeout_ms) }).map(|()| fd.returned != 0)
}

/// Makes a command start a session, with its standard input as the controlling terminal.
pub(crate) fn in_own_session(command: &mut Command) -> &mut Command {
    // SAFETY: the hook makes two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(|| checked(setsid()).and_then(|()| control(0, TIOCSCTTY, None))) }
}

/// Sends SIGHUP to a process group, if that still exists.
pub(crate) fn hang_up(group: u32) {
    killpg(group.cast_signed(), SIGHUP);
}

/// Makes what was written to `/dev/urandom` take effect now (random(4)).
///
/// # Errors
/// The caller is not root.
pub fn reseed() -> io::Result<()> {
    let device = File::open("/dev/urandom")?;
    control(device.as_raw_fd(), RNDRESEEDCRNG, None)
}
