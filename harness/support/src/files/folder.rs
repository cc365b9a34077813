//! Opens and removes files in the harness's own folders without following symlinks. All removal of file trees goes
//! through this module.
//!
//! The harness removes what it created, and nothing that has replaced it: the target of a symlink, a mounted file
//! system or another user's folder. Entries are therefore reached from an open folder, one component at a time, without
//! following symlinks (openat(2), `O_NOFOLLOW`).
//!
//! `std::fs::remove_dir_all` follows no symlink below the given path, but it follows those within the path, and it
//! empties anything mounted below. The crates that remove trees do the same, or unmount what they find.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use rustix::fs::{
    AtFlags, CWD, Dir, Mode, OFlags, StatxAttributes, StatxFlags, fstat, openat, renameat, statat, statx, unlinkat,
};
use rustix::io::Errno;

/// Maximum folder depth that is removed. Every level keeps a file descriptor open.
const DEPTH_MAX: usize = 200;

/// Flags that open a folder, but not a link to one.
const REAL_FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// An open folder. Operations act on this folder even if its path later points elsewhere.
#[derive(Debug)]
pub struct Folder {
    fd: OwnedFd,
    path: Utf8PathBuf,
}

impl Folder {
    /// Opens a folder named by the user or the system. Symlinks in the path are followed.
    pub fn open(path: &Utf8Path) -> io::Result<Self> {
        let fd = openat(CWD, path.as_std_path(), REAL_FOLDER.difference(OFlags::NOFOLLOW), Mode::empty())?;
        Ok(Self { fd, path: path.to_owned() })
    }

    /// Opens a subfolder. It must not be a symlink, and must belong to the current user or the owner of this folder.
    ///
    /// # Errors
    /// Returns the OS error, with an explanation if the entry is a symlink, a file or another user's folder.
    pub fn folder(&self, name: &str) -> io::Result<Self> {
        let fd = open_folder_nofollow(self.fd.as_fd(), check_entry_name(name)?)?;
        self.check_owner(fd.as_fd())?;
        Ok(Self { fd, path: self.path.join(name) })
    }

    /// Opens a plain file in this folder for reading and writing. Follows no link and creates no file.
    ///
    /// # Errors
    /// Returns the OS error, or fails if the entry is not a regular file.
    pub fn file(&self, name: &str) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(openat(&self.fd, check_entry_name(name)?, flags, Mode::empty())?);
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
    }

    /// The path by which it was opened.
    #[must_use]
    pub fn path(&self) -> &Utf8Path {
        &self.path
    }

    /// The names in this folder, sorted. Non-UTF-8 names are omitted, since the harness never creates them.
    pub fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.fd)? {
            names.extend(
                entry?.file_name().to_str().ok().filter(|name| !matches!(*name, "." | "..")).map(str::to_owned),
            );
        }
        names.sort();
        Ok(names)
    }

    /// How long ago an entry was last added to or removed from the folder `name` in this one.
    pub fn unchanged_for(&self, name: &str) -> io::Result<Duration> {
        let stat = statat(&self.fd, check_entry_name(name)?, AtFlags::SYMLINK_NOFOLLOW)?;
        let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(stat.st_mtime).unwrap_or(0));
        // The time of the change is in the future if the clock has been set back.
        Ok(changed.elapsed().unwrap_or_default())
    }

    /// Removes the entry `name` recursively. A symlink is removed without touching its target. Another user's folder
    /// and mounted file systems are left alone. Succeeds if the entry does not exist.
    ///
    /// # Errors
    /// Returns the error for the first entry that could not be removed. All removable entries are still removed.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        let name = check_entry_name(name)?;
        match open_folder_nofollow(self.fd.as_fd(), name) {
            Ok(folder) => self.check_owner(folder.as_fd())?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            // A file or a link: there is no folder whose owner has to be checked.
            Err(_) => {}
        }
        remove_entry(self.fd.as_fd(), name, Path::new(name), 0)
    }

    /// Removes the folder `name` in this one if it is empty. Returns whether it did.
    pub fn remove_empty(&self, name: &str) -> bool {
        check_entry_name(name).is_ok_and(|name| unlinkat(&self.fd, name, AtFlags::REMOVEDIR).is_ok())
    }

    /// Moves the entry `name` to the folder `to`, under the name `new`. Both folders must be on the same file system.
    pub fn rename(&self, name: &str, to: &Self, new: &str) -> io::Result<()> {
        Ok(renameat(&self.fd, check_entry_name(name)?, &to.fd, check_entry_name(new)?)?)
    }

    fn check_owner(&self, folder: BorrowedFd<'_>) -> io::Result<()> {
        let owner = fstat(folder)?.st_uid;
        if owner == rustix::process::geteuid().as_raw() || owner == fstat(&self.fd)?.st_uid {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("it belongs to user {owner}")))
    }
}

impl From<Folder> for OwnedFd {
    fn from(folder: Folder) -> Self {
        folder.fd
    }
}

impl AsFd for Folder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Removes a file or folder recursively, like [`Folder::remove`]. Symlinks in the parent path are followed.
pub fn remove_tree(path: &Utf8Path) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = path.parent().filter(|parent| !parent.as_str().is_empty()).unwrap_or(Utf8Path::new("."));
    match Folder::open(parent) {
        Ok(parent) => parent.remove(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Rejects names that could refer to anything but a direct entry of the folder.
fn check_entry_name(name: &str) -> io::Result<&OsStr> {
    if name.is_empty() || matches!(name, "." | "..") || name.contains(['/', '\0']) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a valid file name")));
    }
    Ok(OsStr::new(name))
}

fn open_folder_nofollow(folder: BorrowedFd<'_>, name: &OsStr) -> io::Result<OwnedFd> {
    openat(folder, name, REAL_FOLDER, Mode::empty()).map_err(|errno| match errno {
        Errno::LOOP | Errno::NOTDIR => {
            io::Error::new(io::ErrorKind::NotADirectory, "expected a folder, found a symlink or a file")
        }
        other => other.into(),
    })
}

/// Whether a folder, opened in `parent`, is a mount point.
fn is_mount_point(parent: BorrowedFd<'_>, folder: BorrowedFd<'_>) -> io::Result<bool> {
    let statx_result = statx(folder, c"", AtFlags::EMPTY_PATH, StatxFlags::empty());
    match statx_result.ok().filter(|stat| stat.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT)) {
        Some(stat) => Ok(stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)),
        // Linux before 5.8 does not report this. The fallback misses bind mounts from the same file system.
        None => Ok(fstat(parent)?.st_dev != fstat(folder)?.st_dev),
    }
}

/// Removes one entry of an open folder. `path` is its path below the tree that is removed.
fn remove_entry(parent: BorrowedFd<'_>, name: &OsStr, path: &Path, depth: usize) -> io::Result<()> {
    let failed = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    // `unlinkat` refuses folders, so the kind of the entry need not be looked up first.
    match unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) => {}
        Err(errno) => return Err(failed(errno.into())),
    }
    let folder = match open_folder_nofollow(parent, name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(failed)?,
    };
    if is_mount_point(parent, folder.as_fd()).map_err(failed)? {
        let why = "refusing to remove a mount point; unmount it first";
        return Err(failed(io::Error::new(io::ErrorKind::ResourceBusy, why)));
    }
    if depth >= DEPTH_MAX {
        return Err(failed(io::Error::other(format!("nested more than {DEPTH_MAX} folders deep"))));
    }
    let mut first = Ok(());
    for entry in Dir::read_from(&folder).map_err(|errno| failed(errno.into()))? {
        let entry = entry.map_err(|errno| failed(errno.into()))?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name != "." && name != ".." {
            // The other entries are removed even if this one cannot be.
            let removed = remove_entry(folder.as_fd(), name, &path.join(name), depth + 1);
            first = first.and(removed);
        }
    }
    first?;
    match unlinkat(parent, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(errno) => Err(failed(errno.into())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{chown, symlink};
    use std::process::Command;

    use super::*;

    /// A folder `tree` to be removed, and `theirs` beside it, with a file that has to stay.
    struct Fixture {
        _dir: tempfile::TempDir,
        base: Utf8PathBuf,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let base = Utf8PathBuf::from_path_buf(dir.path().canonicalize().unwrap()).unwrap();
            fs::create_dir_all(base.join("tree/deep/er")).unwrap();
            fs::write(base.join("tree/deep/er/file"), "ours").unwrap();
            fs::create_dir(base.join("theirs")).unwrap();
            fs::write(base.join("theirs/file"), "theirs").unwrap();
            Self { _dir: dir, base }
        }

        fn theirs_is_intact(&self) -> bool {
            fs::read_to_string(self.base.join("theirs/file")).is_ok_and(|text| text == "theirs")
        }
    }

    #[test]
    fn removing_a_tree_keeps_symlink_targets() {
        let fixture = Fixture::new();
        let tree = fixture.base.join("tree");
        symlink(fixture.base.join("theirs"), tree.join("deep/link")).unwrap();
        symlink(fixture.base.join("theirs/file"), tree.join("link")).unwrap();
        remove_tree(&tree).unwrap();
        assert!(!tree.exists() && fixture.theirs_is_intact());
        remove_tree(&tree).expect("it is gone already");
        // If a link has taken the tree's place, only the link is removed.
        symlink(fixture.base.join("theirs"), &tree).unwrap();
        remove_tree(&tree).unwrap();
        assert!(tree.symlink_metadata().is_err() && fixture.theirs_is_intact());
    }

    #[test]
    fn symlinks_are_not_opened() {
        let fixture = Fixture::new();
        symlink("theirs", fixture.base.join("link")).unwrap();
        let base = Folder::open(&fixture.base).unwrap();
        let refused = base.folder("link").unwrap_err();
        assert!(refused.to_string().contains("found a symlink"), "{refused}");
        assert!(base.folder("theirs").unwrap().file("file").is_ok());
        symlink("file", fixture.base.join("theirs/link")).unwrap();
        assert!(base.folder("theirs").unwrap().file("link").is_err());
    }

    #[test]
    fn names_that_leave_the_folder_are_rejected() {
        let fixture = Fixture::new();
        let tree = Folder::open(&fixture.base).unwrap().folder("tree").unwrap();
        for name in ["", ".", "..", "../theirs", "/", "deep/er", "a\0b"] {
            assert!(tree.remove(name).is_err() && tree.folder(name).is_err(), "{name:?}");
            assert!(tree.rename("deep", &tree, name).is_err() && !tree.remove_empty(name), "{name:?}");
        }
        assert!(fixture.theirs_is_intact() && fixture.base.join("tree/deep/er/file").exists());
    }

    #[test]
    fn removal_continues_after_an_error() {
        let fixture = Fixture::new();
        let mut deep = fixture.base.join("tree/deep");
        // Deeper than the removal limit, but within the maximum path length.
        for _ in 0..=DEPTH_MAX {
            deep.push("d");
        }
        fs::create_dir_all(&deep).unwrap();
        let error = remove_tree(&fixture.base.join("tree")).unwrap_err();
        assert!(error.to_string().contains("folders deep"), "{error}");
        assert!(!fixture.base.join("tree/deep/er").exists());
    }

    /// A tree owned by root may contain other users' files, such as a confined QEMU's. A tree that itself belongs to
    /// another user is not removed.
    #[test]
    fn another_users_folder_stays() {
        assert!(rustix::process::geteuid().is_root(), "this test needs root");
        let fixture = Fixture::new();
        let tree = fixture.base.join("tree");
        chown(tree.join("deep"), Some(12345), None).unwrap();
        chown(fixture.base.join("theirs"), Some(12345), None).unwrap();
        let refused = remove_tree(&fixture.base.join("theirs")).unwrap_err();
        assert!(refused.to_string().contains("user 12345"), "{refused}");
        assert!(fixture.theirs_is_intact());
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
        // If the parent belongs to the same user, root may remove the tree: it is cleaning up on that user's behalf.
        chown(&fixture.base, Some(12345), None).unwrap();
        remove_tree(&fixture.base.join("theirs")).unwrap();
    }

    /// Set in the environment when this test starts itself again, in a namespace where it can mount.
    const MAY_MOUNT: &str = "HARNESS_TEST_MAY_MOUNT";

    #[test]
    fn what_is_mounted_stays() {
        let name = "files::folder::tests::what_is_mounted_stays";
        if std::env::var_os(MAY_MOUNT).is_none() {
            let namespace = ["--user", "--map-root-user", "--mount"];
            let this = std::env::current_exe().unwrap();
            let mut again = Command::new("unshare");
            again.args(namespace).arg(this).args(["--exact", name, "--nocapture"]).env(MAY_MOUNT, "1");
            let done = again.output().unwrap();
            let output = String::from_utf8_lossy(&done.stdout) + String::from_utf8_lossy(&done.stderr);
            assert!(done.status.success() && output.contains("1 passed"), "{output}");
            return;
        }
        let fixture = Fixture::new();
        let mount = |from: &str, to: &str| {
            let (from, to) = (fixture.base.join(from), fixture.base.join(to));
            assert!(Command::new("mount").args(["--bind", from.as_str(), to.as_str()]).status().unwrap().success());
        };
        fs::create_dir(fixture.base.join("tree/mounted")).unwrap();
        mount("theirs", "tree/mounted");
        let refused = remove_tree(&fixture.base.join("tree")).unwrap_err();
        assert!(refused.to_string().contains("tree/mounted: refusing to remove a mount point"), "{refused}");
        assert!(fixture.theirs_is_intact() && !fixture.base.join("tree/deep").exists());
        // The same holds if the tree itself is a mount point, and if that is a file.
        fs::create_dir(fixture.base.join("place")).unwrap();
        mount("theirs", "place");
        assert!(remove_tree(&fixture.base.join("place")).is_err());
        fs::write(fixture.base.join("file"), "").unwrap();
        mount("theirs/file", "file");
        assert!(remove_tree(&fixture.base.join("file")).is_err());
        assert!(fixture.theirs_is_intact());
        // Otherwise the test's temporary folder could not be removed.
        for place in ["tree/mounted", "place", "file"] {
            assert!(Command::new("umount").arg(fixture.base.join(place)).status().unwrap().success());
        }
    }
}
