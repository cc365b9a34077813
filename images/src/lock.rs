//! Advisory file locks (flock(2)). The kernel releases them when the process that holds them exits, for whatever
//! reason.

use std::fs::{File, OpenOptions};
use std::time::Duration;

use camino::Utf8Path;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::error::Error;

/// How often a busy lock is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
#[derive(Debug)]
pub(crate) struct Held {
    lock: Flock<File>,
}

impl Held {
    pub(crate) fn file(&self) -> &File {
        &self.lock
    }
}

fn open(path: &Utf8Path) -> Result<File, Error> {
    OpenOptions::new().create(true).truncate(false).write(true).open(path).map_err(Error::io("open lock file", path))
}

fn try_lock(path: &Utf8Path, file: File, arg: FlockArg) -> Result<Result<Held, File>, Error> {
    match Flock::lock(file, arg) {
        Ok(lock) => Ok(Ok(Held { lock })),
        Err((file, Errno::EWOULDBLOCK)) => Ok(Err(file)),
        Err((_, error)) => Err(Error::io("lock", path)(error.into())),
    }
}

/// Takes the exclusive lock on the file `path`. If it is locked already, calls `busy` and then waits. Cancel-safe.
pub(crate) async fn exclusive(path: &Utf8Path, busy: impl FnOnce()) -> Result<Held, Error> {
    let mut file = match try_lock(path, open(path)?, FlockArg::LockExclusiveNonblock)? {
        Ok(held) => return Ok(held),
        Err(file) => file,
    };
    busy();
    loop {
        // Poll, because flock(2) has no timeout. A thread left blocking on it would take the lock later, and another
        // caller trying it at that moment would find it busy.
        tokio::time::sleep(RETRY_INTERVAL).await;
        file = match try_lock(path, file, FlockArg::LockExclusiveNonblock)? {
            Ok(held) => return Ok(held),
            Err(file) => file,
        };
    }
}

/// Takes the exclusive lock on the file `path` without waiting; `None` if it is locked already.
pub(crate) fn exclusive_now(path: &Utf8Path) -> Result<Option<Held>, Error> {
    Ok(try_lock(path, open(path)?, FlockArg::LockExclusiveNonblock)?.ok())
}

/// Takes a shared lock on the file `path`, which must exist, without waiting; `None` if it is locked exclusively.
pub(crate) fn shared(path: &Utf8Path) -> Result<Option<Held>, Error> {
    let file = File::open(path).map_err(Error::io("open lock file", path))?;
    Ok(try_lock(path, file, FlockArg::LockSharedNonblock)?.ok())
}

/// Like [`shared`], but the lock can be upgraded to an exclusive one. Do not use it for executables: they cannot be
/// started while they are open for writing.
pub(crate) fn shared_upgradable(path: &Utf8Path) -> Result<Option<Held>, Error> {
    Ok(try_lock(path, open_existing(path)?, FlockArg::LockSharedNonblock)?.ok())
}

/// Takes the exclusive lock on the file `path`, which must exist, without waiting; `None` if it is locked already.
pub(crate) fn try_exclusive(path: &Utf8Path) -> Result<Option<Held>, Error> {
    Ok(try_lock(path, open_existing(path)?, FlockArg::LockExclusiveNonblock)?.ok())
}

/// Opens a file for a lock that may be exclusive. NFS grants those only on files that are open for writing (flock(2)).
/// If write access is refused, as for a running executable or another user's file, this falls back to read-only, which
/// works on other file systems.
fn open_existing(path: &Utf8Path) -> Result<File, Error> {
    use std::io::ErrorKind::{ExecutableFileBusy, PermissionDenied, ReadOnlyFilesystem};
    let opened = match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if matches!(error.kind(), ExecutableFileBusy | PermissionDenied | ReadOnlyFilesystem) => {
            File::open(path)
        }
        opened => opened,
    };
    opened.map_err(Error::io("open lock file", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::fcntl::{FcntlArg, OFlag, fcntl};

    fn is_writable(held: &Held) -> bool {
        let flags = OFlag::from_bits_retain(fcntl(held.file(), FcntlArg::F_GETFL).unwrap());
        flags & OFlag::O_ACCMODE == OFlag::O_RDWR
    }

    #[test]
    fn exclusive_and_upgradable_locks_open_the_file_for_writing() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("lease");
        std::fs::write(&path, "").unwrap();
        let alone = try_exclusive(&path).unwrap().unwrap();
        assert!(is_writable(&alone) && shared(&path).unwrap().is_none());
        drop(alone);
        assert!(is_writable(&shared_upgradable(&path).unwrap().unwrap()));
    }

    #[tokio::test]
    async fn cancelled_wait_leaves_no_waiter() {
        use std::os::unix::fs::MetadataExt as _;
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("lock");
        let held = exclusive(&path, || ()).await.unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(200), exclusive(&path, || ())).await.is_err());
        // An arrow marks a waiter.
        let file = format!(":{} ", held.file().metadata().unwrap().ino());
        let locks = std::fs::read_to_string("/proc/locks").unwrap();
        assert!(!locks.lines().any(|line| line.contains("-> ") && line.contains(&file)), "{locks}");
    }

    #[test]
    fn a_program_that_runs_can_be_locked() {
        let program = std::env::current_exe().unwrap();
        let held = shared_upgradable(Utf8Path::from_path(&program).unwrap()).unwrap().unwrap();
        assert!(!is_writable(&held));
    }
}
