//! Inspects the file system of a folder: its name, whether it can hold images and virtual disks, and its free space.

use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use nix::sys::statfs::{FsType, statfs};

use crate::tool::{ToolCommand, ToolError, ToolRunner};

/// Whether a file system is suitable for images and a lab's disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suitability {
    /// Suitable: it is local, or unknown.
    Always,
    /// Suitable while the network, server or program behind it responds. Otherwise, requests hang.
    WhileResponsive,
    /// It loses or blocks the writes of a virtual disk. Holds a description for messages.
    Never(&'static str),
}

/// The file system that a path is on, identified by its statfs(2) magic number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSystem {
    magic: i64,
}

/// Magic number, name and suitability (from linux/magic.h, or the sources of out-of-tree file systems). WSL mounts
/// Windows drives as 9p; WSL 1 uses a separate magic number.
const KNOWN: [(i64, &str, Suitability); 22] = [
    (0xEF53, "ext2/3/4", Suitability::Always),
    (0x5846_5342, "xfs", Suitability::Always),
    (0x9123_683E, "btrfs", Suitability::Always),
    (0x0102_1994, "tmpfs", Suitability::Always),
    (0x794C_7630, "overlay", Suitability::Always),
    (0xF2F5_2010, "f2fs", Suitability::Always),
    (0x2FC1_2FC1, "zfs", Suitability::Always),
    (0x6969, "nfs", Suitability::WhileResponsive),
    (0x6573_5546, "fuse", Suitability::WhileResponsive),
    (0x517B, "smb", Suitability::WhileResponsive),
    (0xFF53_4D42, "cifs", Suitability::WhileResponsive),
    (0xFE53_4D42, "smb2", Suitability::WhileResponsive),
    (0x00C3_6400, "ceph", Suitability::WhileResponsive),
    (0x5346_414F, "afs", Suitability::WhileResponsive),
    (0x6B41_4653, "afs", Suitability::WhileResponsive),
    (0x7375_7245, "coda", Suitability::WhileResponsive),
    (0x7461_636F, "ocfs2", Suitability::WhileResponsive),
    (0x0116_1970, "gfs2", Suitability::WhileResponsive),
    (0x0BD0_0BD0, "lustre", Suitability::WhileResponsive),
    (0x786F_4256, "vboxsf", Suitability::WhileResponsive),
    (0x0102_1997, "9p", Suitability::Never("9p (WSL drvfs or a shared folder)")),
    (0x5346_4846, "drvfs", Suitability::Never("drvfs")),
];

impl FileSystem {
    /// The file system of a path that exists.
    pub fn of(path: &Utf8Path) -> nix::Result<Self> {
        let FsType(magic) = statfs(path.as_std_path())?.filesystem_type();
        #[expect(clippy::unnecessary_cast, reason = "the width of f_type differs between C libraries")]
        let magic = magic as i64;
        Ok(Self { magic })
    }

    fn table_entry(self) -> Option<&'static (i64, &'static str, Suitability)> {
        KNOWN.iter().find(|(magic, ..)| *magic == self.magic)
    }

    /// Its name, or its magic number if it is unknown.
    #[must_use]
    pub fn name(self) -> String {
        self.table_entry().map_or_else(|| format!("type {:#x}", self.magic), |(_, name, _)| (*name).to_owned())
    }

    pub(crate) fn suitability(self) -> Suitability {
        self.table_entry().map_or(Suitability::Always, |(.., suitability)| *suitability)
    }
}

/// How long a `syncfs` of a work folder may take.
pub const SYNC_PROBE_DEADLINE: Duration = Duration::from_secs(20);

/// Why a folder cannot hold images or a lab's disks.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    #[error(
        "{path} is on {kind}, where syncfs can hang indefinitely and locks are unreliable: \
         choose a folder on a local disk (ext4, xfs, btrfs, tmpfs)"
    )]
    Unsuitable { path: Utf8PathBuf, kind: &'static str },
    #[error("failed to sync the file system of {path}: {reason}")]
    SyncFails { path: Utf8PathBuf, reason: String },
    #[error("not enough disk space in {path}: {free_mib} MiB free, about {wanted_mib} MiB needed")]
    Full { path: Utf8PathBuf, free_mib: u64, wanted_mib: u64 },
    #[error("failed to query the file system of {path}: {source}")]
    Statfs { path: Utf8PathBuf, source: nix::Error },
}

/// The file system of a folder that exists.
fn file_system(path: &Utf8Path) -> Result<FileSystem, FolderError> {
    FileSystem::of(path).map_err(|source| FolderError::Statfs { path: path.to_owned(), source })
}

/// Rejects a folder on 9p or drvfs. The folder must exist.
///
/// # Errors
/// Fails if the folder cannot hold disks, or its file system cannot be queried.
pub fn check_folder_kind(path: &Utf8Path) -> Result<(), FolderError> {
    match file_system(path)?.suitability() {
        Suitability::Never(kind) => Err(FolderError::Unsuitable { path: path.to_owned(), kind }),
        Suitability::Always | Suitability::WhileResponsive => Ok(()),
    }
}

/// Whether a sync of the folder can hang forever, because its files are served by a network or another program that may
/// not respond.
pub fn can_hang(path: &Utf8Path) -> Result<bool, FolderError> {
    Ok(file_system(path)?.suitability() == Suitability::WhileResponsive)
}

/// Rejects a folder whose file system loses writes, or can hang and does not complete a `syncfs` now. A local disk is
/// not probed: its sync always completes, but can take long while other processes write.
pub async fn probe_folder(path: &Utf8Path, runner: &dyn ToolRunner) -> Result<(), FolderError> {
    check_folder_kind(path)?;
    if can_hang(path)? { sync_folder(path, runner).await } else { Ok(()) }
}

/// Runs `syncfs` on a folder's file system, in a child process with a deadline.
pub async fn sync_folder(path: &Utf8Path, runner: &dyn ToolRunner) -> Result<(), FolderError> {
    let command = ToolCommand::new("sync probe", "sync").args(["-f", path.as_str()]).deadline(SYNC_PROBE_DEADLINE);
    let reason = match runner.run(command).await {
        Ok(exit) if exit.success() => return Ok(()),
        Ok(exit) => format!("sync -f {exit}: {}", exit.output_tail.trim()),
        Err(ToolError::DeadlineExceeded { deadline, .. }) => {
            format!("sync -f timed out after {} s", deadline.as_secs())
        }
        Err(error) => error.to_string(),
    };
    Err(FolderError::SyncFails { path: path.to_owned(), reason })
}

/// The space available to an unprivileged user in a folder's file system, in MiB.
pub fn free_mib(path: &Utf8Path) -> Result<u64, FolderError> {
    let stat = nix::sys::statvfs::statvfs(path.as_std_path())
        .map_err(|source| FolderError::Statfs { path: path.to_owned(), source })?;
    Ok(stat.blocks_available() * stat.fragment_size() / (1024 * 1024))
}

/// Checks that a folder's file system has at least `wanted_mib` of free space.
///
/// # Errors
/// Fails if there is less, with both figures, or if the file system cannot be queried.
pub fn require_free(path: &Utf8Path, wanted_mib: u64) -> Result<(), FolderError> {
    let free_mib = free_mib(path)?;
    if free_mib < wanted_mib {
        return Err(FolderError::Full { path: path.to_owned(), free_mib, wanted_mib });
    }
    Ok(())
}

/// Whether copies of this file in a folder share its blocks, as on btrfs and xfs.
pub fn shares_blocks(file: &Utf8Path, folder: &Utf8Path) -> bool {
    let cloned = std::fs::File::open(file).and_then(|file| {
        let copy = tempfile::tempfile_in(folder)?;
        rustix::fs::ioctl_ficlone(&copy, &file).map_err(std::io::Error::from)
    });
    cloned.is_ok()
}

/// Copies a file. The copy is writable by its owner, whatever the original's permissions. Both share their blocks if
/// the file system supports that.
pub fn copy(from: &Utf8Path, to: &Utf8Path) -> std::io::Result<()> {
    std::io::copy(&mut std::fs::File::open(from)?, &mut std::fs::File::create_new(to)?).map(drop)
}

/// Disk space that a folder uses, in bytes. Entries that cannot be read are not counted.
pub fn disk_bytes(folder: &Utf8Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = folder.read_dir_utf8().into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let meta = entry.metadata().ok()?;
            Some(if meta.is_dir() { disk_bytes(entry.path()) } else { meta.blocks() * 512 })
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use nix::sys::statfs::{EXT4_SUPER_MAGIC, FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC, TMPFS_MAGIC};

    use super::*;

    #[test]
    fn file_systems_are_classified_by_magic_number() {
        #[expect(clippy::unnecessary_cast, reason = "the width of f_type differs between C libraries")]
        let suitability = |FsType(magic)| FileSystem { magic: magic as i64 }.suitability();
        assert_eq!([suitability(EXT4_SUPER_MAGIC), suitability(TMPFS_MAGIC)], [Suitability::Always; 2]);
        assert_eq!([suitability(NFS_SUPER_MAGIC), suitability(FUSE_SUPER_MAGIC)], [Suitability::WhileResponsive; 2]);
        assert!(matches!(suitability(FsType(0x0102_1997)), Suitability::Never(kind) if kind.starts_with("9p")));
        assert_eq!(FileSystem { magic: 0x42 }.name(), "type 0x42");
        assert_eq!(FileSystem { magic: 0x42 }.suitability(), Suitability::Always);
    }

    #[test]
    fn a_local_folder_is_fine_and_a_missing_one_is_named() {
        let dir = tempfile::tempdir().unwrap();
        check_folder_kind(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        let error = check_folder_kind(Utf8Path::new("/nonexistent")).unwrap_err().to_string();
        assert!(error.contains("/nonexistent"), "{error}");
    }

    #[test]
    fn lack_of_space_is_reported_with_both_figures() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap();
        require_free(path, 0).unwrap();
        let error = require_free(path, 1 << 40).unwrap_err().to_string();
        assert!(
            error.starts_with("not enough disk space in ") && error.contains("1099511627776 MiB needed"),
            "{error}"
        );
    }

    struct Sync(Result<i32, Duration>);

    impl ToolRunner for Sync {
        fn run<'a>(&'a self, command: ToolCommand) -> crate::tool::ToolFuture<'a> {
            assert_eq!((command.program.as_str(), command.args[0].as_str()), ("sync", "-f"));
            assert_eq!(command.deadline, Some(SYNC_PROBE_DEADLINE));
            let output_tail = "Input/output error".to_owned();
            let answer = match self.0 {
                Ok(code) => Ok(crate::tool::ToolExit { code: Some(code), signal: None, output_tail }),
                Err(deadline) => Err(ToolError::DeadlineExceeded { name: command.name, deadline, output_tail }),
            };
            Box::pin(std::future::ready(answer))
        }
    }

    #[test]
    fn a_local_disk_that_is_only_busy_is_not_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap();
        assert!(!can_hang(path).unwrap(), "the tests run on a local disk");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(probe_folder(path, &Sync(Err(SYNC_PROBE_DEADLINE)))).unwrap();
    }

    #[test]
    fn failed_or_hung_sync_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(sync_folder(path, &Sync(Ok(0)))).unwrap();
        let failed = runtime.block_on(sync_folder(path, &Sync(Ok(1)))).unwrap_err().to_string();
        assert!(failed.contains("exited with status 1: Input/output error"), "{failed}");
        let hung = runtime.block_on(sync_folder(path, &Sync(Err(Duration::from_secs(20))))).unwrap_err().to_string();
        assert!(hung.contains("sync -f timed out after 20 s"), "{hung}");
    }
}
