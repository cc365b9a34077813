//! File access for run folders: size-limited reads that do not follow symlinks, and atomic writes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use nix::fcntl::{Flock, FlockArg};
use support::files::folder::Folder;

use crate::Error;

/// Maximum number of files and folders counted per run.
const ENTRIES_MAX: usize = 10_000;
/// Maximum folder depth counted per run. The harness itself only creates `nodes/NODE`.
const DEPTH_MAX: usize = 8;

/// Reads a file of at most `max` bytes, rejecting symlinks; `None` if it does not exist.
pub(crate) fn read_bounded(path: &Utf8Path, max: u64) -> Result<Option<Vec<u8>>, Error> {
    record::stored_run::read_file(path, max).map_err(|source| match source.kind() {
        io::ErrorKind::FileTooLarge => Error::Document { path: path.to_string(), why: source.to_string() },
        _ => Error::Io { action: "read", path: path.to_owned(), source },
    })
}

/// Writes a private file under a temporary name and then renames it: a reader sees the old file, the new one or none.
pub(crate) fn write_atomically(path: &Utf8Path, bytes: &[u8]) -> Result<(), Error> {
    let failed = |source| Error::Io { action: "write", path: path.to_owned(), source };
    let folder = path.parent().unwrap_or(Utf8Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(folder).map_err(failed)?;
    file.write_all(bytes).map_err(failed)?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist(path).map_err(|error| failed(error.error))?;
    Ok(())
}

/// Writes a file into a run folder that is still being staged.
pub(crate) fn write_below(folder: &Utf8Path, name: &str, bytes: &[u8]) -> Result<(), Error> {
    let path = folder.join(name);
    if let Some(parent) = path.parent().filter(|parent| *parent != folder) {
        make_folder(parent)?;
    }
    let written = record::private_file(&path).and_then(|mut file| file.write_all(bytes));
    written.map_err(|source| Error::Io { action: "write", path, source })
}

/// Creates an empty file that only its owner can read, unless it exists.
///
/// The file is closed before it is renamed, because closing a database file releases all of this process's locks on it.
pub(crate) fn make_private(path: &Utf8Path) -> Result<(), Error> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    let failed = |source| Error::Io { action: "create", path: path.to_owned(), source };
    let folder = path.parent().unwrap_or(Utf8Path::new("."));
    let empty = tempfile::NamedTempFile::new_in(folder).map_err(failed)?.into_temp_path();
    match empty.persist_noclobber(path) {
        Err(error) if error.error.kind() != io::ErrorKind::AlreadyExists => Err(failed(error.error)),
        _ => Ok(()),
    }
}

/// The total size of the files below a folder, up to the limits on depth and entries.
pub(crate) fn bytes_below(folder: &Utf8Path) -> u64 {
    let (mut bytes, mut seen) = (0_u64, 0);
    let mut pending = vec![(folder.as_std_path().to_owned(), 0)];
    while let Some((folder, depth)) = pending.pop() {
        let Ok(entries) = fs::read_dir(folder) else { continue };
        for entry in entries.flatten() {
            seen += 1;
            if seen > ENTRIES_MAX {
                return bytes;
            }
            // The metadata of the entry itself: links are not followed.
            match entry.metadata() {
                Ok(meta) if meta.is_dir() && depth < DEPTH_MAX => pending.push((entry.path(), depth + 1)),
                Ok(meta) if meta.is_file() => bytes = bytes.saturating_add(meta.len()),
                _ => {}
            }
        }
    }
    bytes
}

/// Opens a lock file.
fn lock_file(path: &Utf8Path) -> Result<File, Error> {
    OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path).map_err(|source| Error::Io {
        action: "open",
        path: path.to_owned(),
        source,
    })
}

/// An exclusive lock on a state folder. It is held to set a damaged index aside and to move run folders in or out.
pub(crate) struct Lock {
    _held: Flock<File>,
}

impl Lock {
    /// Waits for the lock. The kernel releases it when the process exits, even if it is killed.
    pub(crate) fn take(state: &Utf8Path) -> Result<Self, Error> {
        let path = state.join("history.lock");
        let held = Flock::lock(lock_file(&path)?, FlockArg::LockExclusive).map_err(|(_, errno)| Error::Io {
            action: "lock",
            path,
            source: errno.into(),
        })?;
        Ok(Self { _held: held })
    }
}

/// The name of the staging folder, in which run folders are filled and emptied.
const STAGING: &str = "moving";
/// The name prefix of a staged run folder that is being deleted; a number follows. It is not a valid run id.
const DELETED_PREFIX: &str = ".gone";

/// Moves run folders into and out of the runs folder. They are filled and emptied in a staging folder, so the runs
/// folder only ever holds complete runs. Neither folder may be a symlink: the harness must not delete files behind one.
pub(crate) struct RunMover {
    state: Folder,
    runs: Folder,
    staging: Folder,
    _lock: Lock,
}

impl RunMover {
    /// Waits for the lock, and removes any leftovers of a killed harness.
    pub(crate) fn begin(runs: &Utf8Path) -> Result<Self, Error> {
        let state = runs.parent().unwrap_or(runs);
        let lock = Lock::take(state)?;
        let open = |path: &Utf8Path| {
            let path = path.to_owned();
            move |source| Error::Io { action: "open", path, source }
        };
        let staging = state.join(STAGING);
        make_folder(runs)?;
        let state = Folder::open(state).map_err(open(state))?;
        // Undeletable leftovers, such as files created by root, must not block all later moves.
        let _ = remove(&state, STAGING);
        make_folder(&staging)?;
        Ok(Self {
            runs: state.folder(runs.file_name().unwrap_or_default()).map_err(open(runs))?,
            staging: state.folder(STAGING).map_err(open(&staging))?,
            state,
            _lock: lock,
        })
    }

    pub(crate) fn runs(&self) -> &Utf8Path {
        self.runs.path()
    }

    /// Returns the staging folder and its size in bytes, if it holds leftovers of removed runs.
    pub(crate) fn remains(&self) -> Option<(Utf8PathBuf, u64)> {
        let path = self.staging.path();
        self.staging.names().is_ok_and(|names| !names.is_empty()).then(|| (path.to_owned(), bytes_below(path)))
    }

    /// Creates an empty staging folder for a run.
    pub(crate) fn create_staged(&self, id: &str) -> Result<Utf8PathBuf, Error> {
        remove(&self.staging, id)?;
        let folder = self.staging.path().join(id);
        make_folder(&folder)?;
        Ok(folder)
    }

    /// Moves a staged run into the runs folder, and only then deletes the run it replaces, if any. The old annotation
    /// is kept if the new run has none.
    pub(crate) fn install(&self, id: &str) -> Result<(), Error> {
        let run_dir = self.runs().join(id);
        let failed = |source| Error::Io { action: "move a run to", path: run_dir.clone(), source };
        let (old, new) = (run_dir.join("annotation.json"), self.staging.path().join(id).join("annotation.json"));
        if old.exists() && !new.exists() {
            fs::copy(&old, &new).map_err(failed)?;
        }
        let replaced = if run_dir.symlink_metadata().is_ok() { Some(self.move_out(id)?) } else { None };
        let moved = self.staging.rename(id, &self.runs, id).map_err(failed);
        if let Some(replaced) = replaced {
            // What cannot be removed now is removed by the next harness that moves runs.
            let _ = if moved.is_ok() {
                self.staging.remove(&replaced)
            } else {
                self.staging.rename(&replaced, &self.runs, id)
            };
        }
        moved
    }

    /// Removes everything from a run folder except `files`.
    pub(crate) fn keep_only(&self, id: &str, files: &[&str]) -> Result<(), Error> {
        let failed = |source| Error::Io { action: "open", path: self.runs().join(id), source };
        let folder = self.runs.folder(id).map_err(failed)?;
        let names = folder.names().map_err(failed)?;
        let others = names.iter().filter(|name| !files.contains(&name.as_str()));
        // Try all files, even if one cannot be removed.
        let removed: Vec<_> = others.map(|name| remove(&folder, name)).collect();
        removed.into_iter().collect()
    }

    /// Removes a run folder.
    pub(crate) fn remove_run(&self, id: &str) -> Result<(), Error> {
        remove(&self.staging, &self.move_out(id)?)
    }

    /// Moves a run folder into the staging folder for deletion. Returns its new name.
    fn move_out(&self, id: &str) -> Result<String, Error> {
        // Earlier leftovers may still occupy some names.
        let is_free = |name: &String| self.staging.path().join(name).symlink_metadata().is_err();
        let gone = (0_u32..).map(|number| format!("{DELETED_PREFIX}{number}")).find(is_free).unwrap_or_default();
        let moved = self.runs.rename(id, &self.staging, &gone);
        moved.map_err(|source| Error::Io { action: "remove", path: self.runs().join(id), source })?;
        Ok(gone)
    }
}

impl Drop for RunMover {
    fn drop(&mut self) {
        // What cannot be removed now is removed by the next harness that moves runs.
        let _ = remove(&self.state, STAGING);
    }
}

pub(crate) fn make_folder(path: &Utf8Path) -> Result<(), Error> {
    record::make_private_dir(path).map_err(|error| match error {
        record::RecordError::Io { path, source, .. } => Error::Io { action: "create the folder", path, source },
        other => Error::Document { path: path.to_string(), why: other.to_string() },
    })
}

fn remove(folder: &Folder, name: &str) -> Result<(), Error> {
    folder.remove(name).map_err(|source| Error::Io { action: "remove", path: folder.path().join(name), source })
}
