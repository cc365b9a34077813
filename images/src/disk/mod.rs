//! Disk images that were built elsewhere: raw or qcow2, plain or compressed.
//!
//! [`Store::ensure_disk`](crate::Store::ensure_disk) unpacks such a file once, into a sparse raw base in the store.
//! Guests see only that base, so the file may be rebuilt while they run. Its content is untrusted: every parser here
//! reads a bounded amount, and no other program opens the file.

mod bytes;
mod cache;
mod contents;
mod error;
mod fat;
mod format;
mod job;
mod kernel;
mod partitions;
mod qcow2;
mod source;
#[cfg(test)]
mod tests;
mod unpack;

use std::sync::Arc;

use camino::Utf8PathBuf;
use machine::Arch;

use crate::lock::Held;
use contents::Contents;

pub use bytes::ReadAt;
pub(crate) use cache::{BASE, DISKS};
pub use error::{DiskError, Fault};
pub use kernel::check_kernel;
pub use partitions::{Partition, partitions_of, volume_starts};

/// The firmware that a disk is made for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firmware {
    Uefi,
    Bios,
}

/// An unpacked disk in the store. While it (or a clone) lives, no `gc` removes it.
#[derive(Debug, Clone)]
pub struct Disk {
    /// The file as given, or its name if the disk was found by its digest.
    pub path: Utf8PathBuf,
    /// The digest of that file, as `sha256sum` prints it. `None` if the disk was found by its digest, or if the file
    /// has gigabytes of holes and no digest was expected.
    pub sha256: Option<String>,
    /// The digest of what a guest sees, whatever the file's format and compression. It identifies the disk.
    pub content_sha256: String,
    /// The raw image: the base of overlays, never written to.
    pub base: Utf8PathBuf,
    /// Its size.
    pub bytes: u64,
    contents: Contents,
    #[expect(dead_code, reason = "held, not used: dropping the last clone lets a gc remove the disk")]
    lease: Arc<Held>,
}

impl Disk {
    /// Its identifier in the store.
    #[must_use]
    pub fn id(&self) -> &str {
        cache::id_of(&self.content_sha256)
    }

    /// Picks the firmware: UEFI if the disk has a default EFI loader, else BIOS if it has boot code.
    ///
    /// # Errors
    /// Fails like [`Disk::check_bootable`], and if the disk has neither.
    pub fn firmware(&self, arch: Arch) -> Result<Firmware, DiskError> {
        self.detect(arch)?.ok_or_else(|| DiskError::new(&self.path, Fault::NoLoader))
    }

    /// Checks a disk whose firmware the user has chosen. A disk that boots with a kernel beside it needs
    /// [`check_kernel`] instead.
    ///
    /// # Errors
    /// Fails if the disk is a bare file system, or its EFI loader is for another architecture.
    pub fn check_bootable(&self, arch: Arch) -> Result<(), DiskError> {
        self.detect(arch).map(drop)
    }

    fn detect(&self, arch: Arch) -> Result<Option<Firmware>, DiskError> {
        self.contents.firmware(arch).map_err(|fault| DiskError::new(&self.path, fault))
    }
}
