//! The lock that shows that a claim's owner still runs: an open file description lock on the claim's file (fcntl(2),
//! `F_OFD_SETLK`).
//!
//! Like a flock(2) lock, it belongs to the open file and not to the process, and the kernel releases it when the last
//! process that has this file open exits. But flock needs no write access, so any user who can read a claim could keep
//! it alive after its owner's death. This write lock needs the file to be open for writing, which only the claim's user
//! (and root) can do. Any reader can take a read lock, but read locks are ignored.

use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

/// A claim's file with its owner's lock.
#[derive(Debug)]
pub(super) struct LockedClaim(File);

impl LockedClaim {
    /// Locks a file that is open for writing.
    pub(super) fn take(file: File) -> io::Result<Self> {
        lock(&file)?;
        Ok(Self(file))
    }
}

impl Drop for LockedClaim {
    fn drop(&mut self) {
        // Closing the file is not enough: a child that is being spawned may still have it open. If unlocking fails, the
        // lock is released when that child calls exec.
        let _ = fcntl(&self.0, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_UNLCK)));
    }
}

impl Deref for LockedClaim {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl DerefMut for LockedClaim {
    fn deref_mut(&mut self) -> &mut File {
        &mut self.0
    }
}

/// Locks a file that is open for writing, until the last process that has it open closes it.
pub(super) fn lock(file: &File) -> io::Result<()> {
    fcntl(file, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_WRLCK)))?;
    Ok(())
}

/// Whether the file has a write lock. This takes no lock itself.
pub(super) fn is_held(file: &File) -> io::Result<bool> {
    // This asks whether a read lock would be granted, which only a write lock prevents.
    let mut lock = whole_file_lock(libc::F_RDLCK);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock))?;
    Ok(i32::from(lock.l_type) == libc::F_WRLCK)
}

/// Blocks while the file has a write lock, retrying on EINTR.
pub(super) fn wait_while_held(file: &File) -> io::Result<()> {
    loop {
        match fcntl(file, FcntlArg::F_OFD_SETLKW(&whole_file_lock(libc::F_RDLCK))) {
            Ok(_) => return Ok(()),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// Describes a lock of type `kind` on the entire file. `l_pid` must be 0 for open file description locks.
fn whole_file_lock(kind: libc::c_int) -> libc::flock {
    let [kind, start] = [kind, libc::SEEK_SET].map(|value| libc::c_short::try_from(value).unwrap_or_default());
    libc::flock { l_type: kind, l_whence: start, l_start: 0, l_len: 0, l_pid: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_locks_neither_keep_a_claim_alive_nor_block_waiters() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("claim");
        std::fs::write(&path, "").unwrap();
        let reader = || File::open(&path).unwrap();
        let owner = File::options().write(true).open(&path).unwrap();
        let held = LockedClaim::take(owner).unwrap();
        assert!(is_held(&reader()).unwrap());
        drop(held);
        assert!(!is_held(&reader()).unwrap());

        let foreign = reader();
        assert_eq!(LockedClaim::take(reader()).unwrap_err().raw_os_error(), Some(libc::EBADF));
        fcntl(&foreign, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_RDLCK))).unwrap();
        let flocked = reader();
        flocked.lock().unwrap();
        assert!(!is_held(&reader()).unwrap());
        wait_while_held(&reader()).unwrap();
    }
}
