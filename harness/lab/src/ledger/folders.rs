//! The ledger's folders: a shared one that all users of a host can add to, and one per user inside it.
//!
//! ```text
//! /tmp/                              owned by root, mode 1777; flock(2)ed for milliseconds to change the ledger
//! /tmp/harness-ledger-UID-XXXXXX/    one user's claims; readable by other users
//! ```
//!
//! No user can block the ledger by taking a name first. A user's folder is recognised by its owner: a folder whose
//! owner does not match its name is ignored, and a harness that finds no folder for its user creates one with a random
//! name. The common lock is on the shared folder itself, which already exists. If the shared folder cannot be trusted
//! (other users can rename its entries, or it is a symlink or not a folder), the run continues without the ledger.
//!
//! Other users' files are only read, with size limits and without following symlinks. Invalid files are ignored with a
//! warning. Users can still do this to each other:
//!
//! - claim as much as a lab can ask for, which makes other users wait for as long as their policy allows;
//! - hold the common lock, which lets two simultaneous claims see each other: other users then wait
//!   [`COMMON_LOCK_MAX`] on every read, and continue without it;
//! - fill the shared folder with more entries than are scanned: other users get a warning and see fewer labs, or none.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, Flock, FlockArg, OFlag, RenameFlags, renameat2};

use super::claims::{io_error, lock_blocking};
use super::{Ledger, LedgerError};

/// Environment variable that overrides [`DEFAULT`].
pub const LEDGER_ENV: &str = "HARNESS_LEDGER_DIR";

/// The ledger's folder unless [`LEDGER_ENV`] overrides it. The other world-writable folders are unsuitable: on many
/// systems only root can write to `/run/lock`, and in `/dev/shm` logind removes a user's files at their last logout
/// (`RemoveIPC=`, logind.conf(5)), even if a lab is kept.
pub const DEFAULT: &str = "/tmp";

/// The prefix of users' folder names. The user id and six random characters follow.
const PREFIX: &str = "harness-ledger-";

/// How long to wait for the common lock before continuing without it.
const COMMON_LOCK_MAX: Duration = Duration::from_secs(2);

/// Maximum number of entries scanned in the shared folder. That takes tens of milliseconds.
const MAX_ENTRIES: usize = 50_000;
/// Maximum number of entries named like a user's folder. The owner of each has to be checked.
const MAX_CANDIDATES: usize = 12_000;
/// Maximum number of users whose claims are read.
const MAX_USERS: usize = 64;
/// Maximum number of folders read per user. A user has one, unless two were created at the same time while another
/// process held the common lock.
const MAX_FOLDERS: usize = 4;

/// The ledger's folder: the value of [`LEDGER_ENV`], or the default.
#[must_use]
pub(super) fn host_wide() -> Utf8PathBuf {
    let named = std::env::var(LEDGER_ENV).ok().filter(|path| !path.is_empty());
    // On some systems `/tmp` is a symbolic link. It belongs to root, as does the folder above it, so it can be
    // followed.
    let default = || Utf8Path::new(DEFAULT).canonicalize_utf8().unwrap_or_else(|_| DEFAULT.into());
    named.map_or_else(default, Utf8PathBuf::from)
}

/// Creates the shared folder if it is missing, and checks that it can be trusted.
pub(super) fn prepare(root: &Utf8Path) -> Result<(), LedgerError> {
    create_folder(root, 0o1777)?;
    check_trusted(root)
}

/// Checks that only their owners can rename or remove the entries of a folder.
///
/// # Errors
/// [`LedgerError::Io`] with the reason, if other users can do so too.
pub(super) fn check_trusted(root: &Utf8Path) -> Result<(), LedgerError> {
    let meta = fs::symlink_metadata(root).map_err(|source| io_error("access", root, source))?;
    let (owner, mode) = (meta.uid(), meta.mode());
    let why = if !meta.is_dir() {
        "not a folder".to_owned()
    } else if owner != 0 && owner != nix::unistd::geteuid().as_raw() {
        format!("it belongs to user {owner}, who could rename its entries")
    } else if mode & 0o022 != 0 && mode & 0o1000 == 0 {
        format!("its mode {:04o} lets other users rename its entries; expected mode 1777", mode & 0o7777)
    } else {
        return Ok(());
    };
    let why =
        io::Error::new(io::ErrorKind::PermissionDenied, format!("{why} (set {LEDGER_ENV} to use another folder)"));
    Err(io_error("use", root, why))
}

/// Creates a folder with this mode, regardless of the umask. If the path exists, it must be a folder and not a symlink.
///
/// The folder is renamed into place only after its mode is set. So even if this process is killed in between, no other
/// process finds a folder that it cannot use.
fn create_folder(path: &Utf8Path, mode: u32) -> Result<(), LedgerError> {
    if is_folder(path)? {
        return Ok(());
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io_error("create the folder", path, io::ErrorKind::InvalidInput.into()));
    };
    let create_error = |source| io_error("create the folder", path, source);
    let staged = tempfile::Builder::new().prefix(&format!(".{name}.")).tempdir_in(parent).map_err(create_error)?;
    set_mode(staged.path(), mode).map_err(|source| io_error("set the permissions of", path, source))?;
    match rename_no_replace(staged.path(), path.as_std_path()) {
        Ok(()) => {
            // The folder has been renamed, so there is nothing left to remove.
            let _ = staged.keep();
            Ok(())
        }
        // Another process created it first.
        Err(_) if is_folder(path)? => Ok(()),
        Err(source) => Err(create_error(source)),
    }
}

/// Sets the mode through a file descriptor, because the owner of the parent folder could point the name at something
/// else.
fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    open_folder(path)?.set_permissions(Permissions::from_mode(mode))
}

fn open_folder(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags((OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW).bits()).open(path)
}

fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        // Not every file system supports this flag (rename(2)). Without it, nothing but an empty folder can be
        // replaced.
        Err(Errno::EINVAL) => fs::rename(from, to),
        renamed => Ok(renamed?),
    }
}

/// Whether there is a folder of that name.
///
/// # Errors
/// [`LedgerError::Io`] if the path exists but is not a folder.
fn is_folder(path: &Utf8Path) -> Result<bool, LedgerError> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => Ok(true),
        Ok(_) => {
            let why =
                io::Error::new(io::ErrorKind::NotADirectory, format!("not a folder (set {LEDGER_ENV} to use another)"));
            Err(io_error("use", path, why))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(io_error("access", path, source)),
    }
}

/// Acquires the lock that all users share, or returns why that failed. It uses flock(2), which needs no write
/// permission.
pub(super) fn common_lock(root: &Utf8Path) -> Result<Flock<File>, String> {
    let lock = open_folder(root.as_std_path()).and_then(|folder| lock_within(folder, COMMON_LOCK_MAX));
    lock.map_err(|error| {
        format!("failed to lock the ledger {root}: {error}; labs that other users are starting right now may be missed")
    })
}

/// Waits at most `timeout` for an exclusive lock.
pub(super) fn lock_within(file: File, timeout: Duration) -> io::Result<Flock<File>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    // Waiting for a lock cannot be cancelled, so a thread does it. A lock that is acquired too late is released.
    let waiter = std::thread::Builder::new().name("ledger lock".to_owned());
    waiter.spawn(move || drop(sender.send(lock_blocking(file, FlockArg::LockExclusive))))?;
    receiver.recv_timeout(timeout).unwrap_or_else(|_| {
        let why = format!("another process has held the lock for {} s", timeout.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, why))
    })
}

/// Opens a regular file for reading, without following symlinks or blocking on a FIFO.
fn open_regular_file(path: &Utf8Path) -> io::Result<File> {
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"))
    }
}

/// The users' folders found in the shared folder.
#[derive(Debug, Default)]
pub(super) struct Places {
    /// This user's folder.
    pub(super) own: Option<Utf8PathBuf>,
    /// Other users' folders, with their user ids.
    pub(super) others: Vec<(u32, Utf8PathBuf)>,
    /// Warnings about folders that were ignored or left out.
    pub(super) warnings: Vec<String>,
    /// Whether the scan stopped at a limit before it had seen all entries.
    is_truncated: bool,
}

/// Scans for the folders of all users, identifying each by its owner.
pub(super) fn places(ledger: &Ledger) -> Result<Places, LedgerError> {
    let Ledger { root, tag } = ledger;
    let me = nix::unistd::geteuid().as_raw();
    let mut places = Places::default();
    let (mut own, mut misnamed, mut candidates) = (Vec::new(), Vec::new(), 0_usize);
    let entries = fs::read_dir(root).map_err(|source| io_error("read", root, source))?;
    for (n, entry) in entries.enumerate() {
        if n >= MAX_ENTRIES || candidates >= MAX_CANDIDATES {
            places.is_truncated = true;
            break;
        }
        let Ok(entry) = entry else { continue };
        let name = entry.file_name();
        let Some((named, _)) =
            name.to_str().and_then(|name| name.strip_prefix(PREFIX)).and_then(|rest| rest.split_once('-'))
        else {
            continue;
        };
        candidates += 1;
        let path = root.join(name.to_string_lossy().as_ref());
        // The entry may have been removed meanwhile.
        let Ok(meta) = fs::symlink_metadata(&path) else { continue };
        let folder_of = meta.is_dir().then_some(meta.uid());
        if named == tag && folder_of == Some(me) {
            own.push(path);
        } else if named.parse::<u32>().is_ok_and(|user| Some(user) == folder_of && user.to_string() == named) {
            places.others.push((meta.uid(), path));
        } else if named.parse::<u32>().is_ok() {
            misnamed.push((meta.uid(), path));
        }
    }
    // If two processes each created a folder at the same time, both use the first. The second is read like another
    // user's.
    own.sort();
    let mut own = own.into_iter();
    places.own = own.next();
    places.others.extend(own.map(|path| (me, path)));
    places.bound();
    if let Some((owner, path)) = misnamed.first() {
        let more = misnamed.len() - 1;
        let more = if more == 0 { String::new() } else { format!(" (and {more} more)") };
        places.warnings.push(format!(
            "ignoring {path} (owned by user {owner}): expected a folder owned by the user it is named after{more}"
        ));
    }
    if places.is_truncated {
        places.warnings.push(format!(
            "{root} has too many entries to scan (the limit is {MAX_ENTRIES}, or {MAX_CANDIDATES} ledger folders); \
             other users' labs may be missed"
        ));
    }
    Ok(places)
}

impl Places {
    /// Limits the number of users and folders, in an order that does not depend on the file system.
    fn bound(&mut self) {
        self.others.sort();
        let (mut users, mut of_user, mut last) = (0, 0, None);
        let all = self.others.len();
        self.others.retain(|(user, _)| {
            if last != Some(*user) {
                (users, of_user, last) = (users + 1, 0, Some(*user));
            }
            of_user += 1;
            users <= MAX_USERS && of_user <= MAX_FOLDERS
        });
        let left_out = all - self.others.len();
        if left_out > 0 {
            self.warnings.push(format!(
                "skipped {left_out} ledger folders: the limit is {MAX_USERS} users and {MAX_FOLDERS} folders per user"
            ));
        }
    }
}

/// Returns this user's folder, creating it if needed.
pub(super) fn own(ledger: &Ledger) -> Result<Utf8PathBuf, LedgerError> {
    let Ledger { root, tag } = ledger;
    let usable = |own: Utf8PathBuf| {
        // A process that was killed while creating the folder may have left it unreadable for other users.
        set_mode(own.as_std_path(), 0o755).map_err(|source| io_error("set the permissions of", &own, source))?;
        Ok(own)
    };
    if let Some(own) = places(ledger)?.own {
        return usable(own);
    }
    // The common lock keeps two processes from creating two folders. Without it they may, and then see each other's
    // claims late.
    let _lock = common_lock(root).ok();
    let rescanned = places(ledger)?;
    if let Some(own) = rescanned.own {
        return usable(own);
    }
    if rescanned.is_truncated {
        let why = io::Error::other("too many entries to scan");
        return Err(io_error("find this user's folder in", root, why));
    }
    let created = tempfile::Builder::new().prefix(&format!("{PREFIX}{tag}-")).tempdir_in(root);
    let created = created.map_err(|source| io_error("create a folder in", root, source))?.keep();
    Utf8PathBuf::from_path_buf(created)
        .map_err(|_| io_error("create a folder in", root, io::ErrorKind::InvalidData.into()))
        .and_then(usable)
}

/// Opens another user's file, and fails unless it belongs to that user.
pub(super) fn open_owned_by(user: u32, path: &Utf8Path) -> io::Result<File> {
    let file = open_regular_file(path)?;
    let owner = file.metadata()?.uid();
    if owner == user {
        return Ok(file);
    }
    Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("it belongs to user {owner}")))
}
