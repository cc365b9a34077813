//! The two folders of a lab, and the lock that shows that its owner still runs.
//!
//! Disks and seeds are stored under the state folder, sockets under the (short) runtime folder; both folders are named
//! after the lab. If the runtime folder belongs to another user, the sockets get a separate folder in `/tmp`. The
//! `sockets` symlink in the lab's folder shows users where they are. The harness never follows it: it derives all
//! possible locations from the lab id.
//!
//! The owner holds a lock on the file `lock` and one on the sockets folder for as long as it runs. A lab whose locks
//! are free was left by a killed run and is removed by the next one.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use nix::fcntl::{FallocateFlags, Flock, FlockArg, OFlag, fallocate};
use support::files::folder::Folder;

use record::{Folders, RecordError, is_own_folder, make_private_dir};

/// The lock's name in a lab's folder.
const LOCK: &str = "lock";
/// Disk space that the lock file reserves. It is freed with the lab, just before the verdict and the last events are
/// written, so these fit on a disk that has filled up meanwhile.
const RESERVE_BYTES: i64 = 512 * 1024;
/// The name of the link in a lab's folder that shows where its sockets are.
const SOCKETS: &str = "sockets";
/// The characters of ids: letters and digits that are not easily confused.
const ID_ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
const ID_LEN: usize = 6;

/// The folders of a running lab. Call [`LabDirs::remove`] to remove them; `Drop` is only a fallback.
#[derive(Debug)]
pub struct LabDirs {
    id: String,
    disks: Utf8PathBuf,
    sockets: Utf8PathBuf,
    locks: Option<OwnerLocks>,
}

/// The handles and locks that the owner of a lab holds.
#[derive(Debug)]
struct OwnerLocks {
    /// The folder of all labs.
    labs: Folder,
    sockets: SocketsFolder,
    /// The last field, so that it is released last: a lab's folder without this lock may be removed by any other run.
    lock: Flock<fs::File>,
}

/// The folder of a lab's sockets, which is locked, and the folder that contains it.
#[derive(Debug)]
struct SocketsFolder {
    parent_folder: Folder,
    name: String,
    _lock: Flock<OwnedFd>,
}

impl LabDirs {
    /// Claims an unused lab id and creates its folders.
    ///
    /// # Errors
    /// [`RecordError`] if the folders cannot be created.
    pub fn claim(folders: &Folders) -> Result<Self, RecordError> {
        let labs = folders.state.join("labs");
        make_private_dir(&labs)?;
        // There are 2^30 ids. On a collision, try another one.
        for _ in 0..64 {
            let id = random_id();
            let disks = labs.join(&id);
            let created = fs::DirBuilder::new().mode(0o700).create(&disks);
            match created {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(source) => return Err(io_error("failed to create the lab folder", &disks, source)),
                Ok(()) => {
                    if let Some(claimed) = Self::occupy(id, disks, folders)? {
                        return Ok(claimed);
                    }
                }
            }
        }
        Err(io_error("failed to find a free lab id in", &labs, io::ErrorKind::AlreadyExists.into()))
    }

    /// Locks a newly created folder. Returns `None` if another harness has just mistaken it for an abandoned one, or if
    /// a sockets folder of that name already exists.
    fn occupy(id: String, disks: Utf8PathBuf, folders: &Folders) -> Result<Option<Self>, RecordError> {
        let labs = folders.state.join("labs");
        let labs = Folder::open(&labs).map_err(|source| io_error("failed to open", &labs, source))?;
        let lock_path = disks.join(LOCK);
        let opened = fs::OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .custom_flags(OFlag::O_NOFOLLOW.bits())
            .open(&lock_path);
        let file = match opened {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(io_error("failed to create", &lock_path, source)),
        };
        let lock = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => lock,
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => return Ok(None),
            Err((_, errno)) => return Err(io_error("failed to lock", &lock_path, errno.into())),
        };
        if !labs.folder(&id).is_ok_and(|lab| is_lock_of(&lock, &lab)) {
            return Ok(None);
        }
        // Some file systems reserve nothing. A disk that is full already is reported by whatever is written next.
        let _ = fallocate(&*lock, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, RESERVE_BYTES);
        match make_sockets_folder(&id, &disks, folders) {
            Ok((path, sockets)) => {
                let locks = Some(OwnerLocks { labs, sockets, lock });
                Ok(Some(Self { id, disks, sockets: path, locks }))
            }
            Err(error) => {
                // The next run removes anything that cannot be removed now.
                let _ = remove_lab(&labs, &id, || drop(lock));
                match error {
                    RecordError::Io { source, .. } if source.kind() == io::ErrorKind::AlreadyExists => Ok(None),
                    error => Err(error),
                }
            }
        }
    }

    /// The lab's id: six characters, lower case.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The folder for disks and seeds.
    #[must_use]
    pub fn disks(&self) -> &Utf8Path {
        &self.disks
    }

    #[must_use]
    pub fn sockets(&self) -> &Utf8Path {
        &self.sockets
    }

    /// Removes both folders.
    ///
    /// # Errors
    /// The I/O error for the first folder that could not be removed.
    pub fn remove(mut self) -> Result<(), RecordError> {
        self.remove_now()
    }

    fn remove_now(&mut self) -> Result<(), RecordError> {
        let Some(OwnerLocks { labs, sockets, lock }) = self.locks.take() else { return Ok(()) };
        let removed = sockets.parent_folder.remove(&sockets.name);
        let disks = remove_lab(&labs, &self.id, || drop(lock));
        removed.map_err(|source| io_error("failed to remove", &self.sockets, source))?;
        disks.map_err(|source| io_error("failed to remove", &self.disks, source))
    }
}

impl Drop for LabDirs {
    fn drop(&mut self) {
        if let Err(error) = self.remove_now() {
            tracing::warn!(%error, "failed to remove a lab folder");
        }
    }
}

fn io_error(action: &'static str, path: &Utf8Path, source: io::Error) -> RecordError {
    RecordError::Io { action, path: path.to_owned(), source }
}

/// Creates a lab's sockets folder in the runtime folder, or in `/tmp` if the runtime folder is not private to this
/// user.
fn make_sockets_folder(
    id: &str,
    disks: &Utf8Path,
    folders: &Folders,
) -> Result<(Utf8PathBuf, SocketsFolder), RecordError> {
    let runtime = &folders.runtime;
    let usual = make_private_dir(runtime).and_then(|()| {
        if is_own_folder(runtime) {
            return create_linked_sockets_folder(disks, &runtime.join(id));
        }
        let source = io::Error::new(io::ErrorKind::PermissionDenied, "owned by another user or writable by others");
        Err(io_error("failed to use", runtime, source))
    });
    usual.or_else(|error| {
        let why = record::error::chain_of(&error).join(": ");
        tracing::info!(why, "using a fallback folder for the lab's sockets");
        create_linked_sockets_folder(disks, &tmp_sockets_path(id))
    })
}

/// The path of a lab's sockets folder outside the runtime folder. It is unpredictable because the id is random.
fn tmp_sockets_path(id: &str) -> Utf8PathBuf {
    format!("/tmp/harness-{}-{id}", nix::unistd::geteuid()).into()
}

/// The path that the sockets folder of a lab with this id would have.
#[must_use]
pub fn sockets_folder(folders: &Folders, id: &str) -> Utf8PathBuf {
    let free = fs::symlink_metadata(&folders.runtime).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    if free || is_own_folder(&folders.runtime) { folders.runtime.join(id) } else { tmp_sockets_path(id) }
}

/// All possible locations of a lab's sockets, whatever environment it was started in. Each is a folder of this user,
/// and the name of the sockets folder in it.
fn sockets_locations(folders: &Folders, id: &str) -> Vec<(Folder, String)> {
    let user = nix::unistd::geteuid();
    let by_system = [format!("/run/user/{user}/harness"), "/run/harness".to_owned(), format!("/tmp/harness-{user}")];
    let runtimes = std::iter::once(folders.runtime.clone()).chain(by_system.map(Utf8PathBuf::from));
    let mut places: Vec<_> = runtimes
        .filter_map(|runtime| {
            let parent_folder = Folder::open(runtime.parent()?).ok()?;
            Some((parent_folder.folder(runtime.file_name()?).ok()?, id.to_owned()))
        })
        .collect();
    let tmp_sockets_path = tmp_sockets_path(id);
    let tmp = tmp_sockets_path.parent().and_then(|tmp| Folder::open(tmp).ok());
    places.extend(tmp.zip(tmp_sockets_path.file_name().map(str::to_owned)));
    places
}

/// Creates the symlink to the sockets folder in the lab's folder, then the sockets folder itself, which must not exist
/// yet.
fn create_linked_sockets_folder(
    disks: &Utf8Path,
    sockets: &Utf8Path,
) -> Result<(Utf8PathBuf, SocketsFolder), RecordError> {
    let link = disks.join(SOCKETS);
    std::os::unix::fs::symlink(sockets, &link)
        .map_err(|source| io_error("failed to create the symlink", &link, source))?;
    let created = fs::DirBuilder::new().mode(0o700).create(sockets).and_then(|()| lock_sockets(sockets));
    let locked = created.map_err(|source| {
        let _ = fs::remove_file(&link);
        io_error("failed to create the folder", sockets, source)
    })?;
    Ok((sockets.to_owned(), locked))
}

fn lock_sockets(sockets: &Utf8Path) -> io::Result<SocketsFolder> {
    let (Some(parent_folder), Some(name)) = (sockets.parent(), sockets.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let parent_folder = Folder::open(parent_folder)?;
    let lock = Flock::lock(OwnedFd::from(parent_folder.folder(name)?), FlockArg::LockExclusiveNonblock);
    Ok(SocketsFolder { parent_folder, name: name.to_owned(), _lock: lock.map_err(|(_, errno)| errno)? })
}

/// Removes the sockets of an ownerless lab from all possible locations.
fn remove_sockets(folders: &Folders, id: &str) -> Result<(), RecordError> {
    for (parent_folder, name) in sockets_locations(folders, id) {
        let sockets = match parent_folder.folder(&name) {
            Ok(sockets) => sockets,
            Err(source) if source.kind() == io::ErrorKind::NotADirectory => {
                return Err(io_error("failed to remove", &parent_folder.path().join(&name), source));
            }
            // There is no such folder, or it belongs to another user.
            Err(_) => continue,
        };
        // If it is locked, it belongs to a running lab of another state folder, of which this state folder may be a
        // copy.
        let Ok(_lock) = Flock::lock(OwnedFd::from(sockets), FlockArg::LockExclusiveNonblock) else { continue };
        parent_folder
            .remove(&name)
            .map_err(|source| io_error("failed to remove", &parent_folder.path().join(&name), source))?;
    }
    Ok(())
}

/// Removes a lab's folder. The lock file goes last, so that it still identifies the folder as a lab's if removal is
/// interrupted. `release` drops the lock before the empty folder is removed, because NFS keeps a deleted file in its
/// folder while it is open.
fn remove_lab(labs: &Folder, id: &str, release: impl FnOnce()) -> io::Result<()> {
    let lab = match labs.folder(id) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let mut first = Ok(());
    for name in lab.names()?.iter().filter(|name| *name != LOCK) {
        let removed = lab.remove(name);
        first = first.and(removed);
    }
    first?;
    lab.remove(LOCK)?;
    release();
    match labs.remove(id) {
        // Another process, such as one checking whether the lab is running, still has a deleted file open. A later run
        // removes the folder.
        Err(error) if matches!(error.kind(), io::ErrorKind::ResourceBusy | io::ErrorKind::DirectoryNotEmpty) => Ok(()),
        removed => removed,
    }
}

/// Whether a locked file is still the lock file of a lab's folder, and not one that was removed meanwhile.
fn is_lock_of(lock: &fs::File, lab: &Folder) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    match (lock.metadata(), lab.file(LOCK).and_then(|file| file.metadata())) {
        (Ok(locked), Ok(there)) => (locked.dev(), locked.ino()) == (there.dev(), there.ino()),
        _ => false,
    }
}

/// A lab whose owner was killed: its id, and whether its folders could be removed.
pub type Reaped = (String, Result<(), RecordError>);

/// How long a lab's folder without a lock file is assumed to be still under construction.
const CREATION_MAX: Duration = Duration::from_secs(3600);

/// Removes the leftovers of killed runs: lab folders whose lock no process holds.
#[must_use]
pub fn reap(folders: &Folders) -> Vec<Reaped> {
    let opened = Folder::open(&folders.state).and_then(|state| state.folder("labs"));
    let names = opened.and_then(|labs| Ok((labs.names()?, labs)));
    let (names, labs) = match names {
        Ok(found) => found,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(state = %folders.state, %error, "failed to list `labs` to clean up after killed runs");
            }
            return Vec::new();
        }
    };
    let ids = names.into_iter().filter(|name| is_id(name));
    ids.filter_map(|id| reap_one(folders, &labs, &id).map(|removed| (id, removed))).collect()
}

/// Removes a lab whose owner is gone. Returns `None` if the owner is running, or if the folder is not a lab's.
fn reap_one(folders: &Folders, labs: &Folder, id: &str) -> Option<Result<(), RecordError>> {
    let lab = labs.folder(id).ok()?;
    let path = labs.path().join(id);
    let file = match lab.file(LOCK) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // The lock file is created first and removed last, so a non-empty folder without it may be anything.
            let is_abandoned = labs.unchanged_for(id).is_ok_and(|time| time > CREATION_MAX);
            let why = || {
                io::Error::new(
                    io::ErrorKind::DirectoryNotEmpty,
                    "it has no lock file, so it may not be a lab; remove it manually",
                )
            };
            return is_abandoned.then(|| {
                if labs.remove_empty(id) { Ok(()) } else { Err(io_error("failed to clean up", &path, why())) }
            });
        }
        Err(_) => return None,
    };
    let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock).ok().filter(|lock| is_lock_of(lock, &lab))?;
    let link_target = path.join(SOCKETS).read_link_utf8().ok();
    let sockets = remove_sockets(folders, id);
    let removed = remove_lab(labs, id, || drop(lock)).map_err(|source| io_error("failed to remove", &path, source));
    let removed = sockets.and(removed);
    // The link may point to a location used by an older harness. But anyone could have created the link, so its target
    // is only reported.
    let elsewhere =
        link_target.filter(|target| target.symlink_metadata().is_ok() && !is_sockets_location(folders, id, target));
    Some(removed.and_then(|()| match elsewhere {
        None => Ok(()),
        Some(path) => {
            let why =
                "only a symlink identifies it as this lab's socket folder; if that is correct, remove it manually";
            Err(io_error("failed to clean up", &path, io::Error::new(io::ErrorKind::PermissionDenied, why)))
        }
    }))
}

/// Whether `path` is a possible location of this lab's sockets.
fn is_sockets_location(folders: &Folders, id: &str, path: &Utf8Path) -> bool {
    sockets_locations(folders, id).iter().any(|(parent_folder, name)| parent_folder.path().join(name) == path)
}

fn is_id(name: &str) -> bool {
    name.len() == ID_LEN && name.bytes().all(|b| ID_ALPHABET.contains(&b))
}

fn random_id() -> String {
    use std::hash::{BuildHasher as _, Hasher as _};
    // RandomState is seeded by the system. An id only needs to be unlikely to collide, not secret.
    let mut n = std::collections::hash_map::RandomState::new().build_hasher().finish();
    (0..ID_LEN)
        .map(|_| {
            let c = ID_ALPHABET[(n % 32) as usize];
            n /= 32;
            char::from(c)
        })
        .collect()
}

#[cfg(test)]
mod tests;
