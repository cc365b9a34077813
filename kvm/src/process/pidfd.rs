//! Refers to a process by a descriptor (pidfd_open(2)) instead of its id, which may belong to another process by the time it is used.

use std::io;
use std::os::fd::OwnedFd;

use nix::sys::signal::Signal;
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};

use crate::sys;

/// A descriptor of one process. It never refers to another one, even after the process id has been reused.
#[derive(Debug)]
pub struct PidFd(OwnedFd);

impl PidFd {
    /// Opens a process; `None` if there is none with that id.
    ///
    /// If the process is not a child of this one, check its identity *after* this call: an earlier check may have been
    /// about another process that had the same id.
    ///
    /// # Errors
    /// The system's error, for example that no more descriptors are available.
    pub fn open(pid: u32) -> io::Result<Option<Self>> {
        let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return Ok(None) };
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => Ok(Some(Self(fd))),
            Err(rustix::io::Errno::SRCH) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends it a signal. Returns `false` if it has exited.
    ///
    /// # Errors
    /// The system's error, for example that the process belongs to another user.
    pub fn send(&self, signal: Signal) -> io::Result<bool> {
        let signal = rustix::process::Signal::from_named_raw(signal as i32)
            .ok_or(io::Error::from(io::ErrorKind::InvalidInput))?;
        match pidfd_send_signal(&self.0, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process has ended, but does not reap it: a child must still be waited for. Needs a tokio runtime.
    ///
    /// # Errors
    /// The system's error if the descriptor cannot be watched.
    pub async fn ended(self) -> io::Result<()> {
        sys::watch_readable(self.0)?.readable().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[tokio::test]
    async fn a_descriptor_stays_with_its_process_and_never_reaches_another() {
        let mut child = Command::new("sleep").arg("1000").stdin(Stdio::null()).spawn().unwrap();
        let (first, second) = (PidFd::open(child.id()).unwrap().unwrap(), PidFd::open(child.id()).unwrap().unwrap());
        assert!(first.send(Signal::SIGTERM).unwrap());
        second.ended().await.unwrap();
        // The child has ended but has not been waited for, so its id cannot have been reused.
        assert!(std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap().contains(") Z "));
        child.wait().unwrap();
        assert!(!first.send(Signal::SIGKILL).unwrap(), "whoever has the number now");
        assert!(PidFd::open(child.id()).unwrap().is_none());
        assert!(PidFd::open(0).unwrap().is_none());
        assert!(PidFd::open(u32::MAX).unwrap().is_none());
    }
}
