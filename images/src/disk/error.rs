//! Why a disk or a kernel cannot be used.

use camino::{Utf8Path, Utf8PathBuf};

use crate::elf::ElfMachine;
use crate::error::Error;
use crate::file_system::FolderError;

/// A disk, or the kernel beside it, cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {path}: {fault}")]
pub struct DiskError {
    pub path: Utf8PathBuf,
    pub fault: Box<Fault>,
}

/// What is wrong.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("the file is empty")]
    Empty,
    #[error("the file is truncated: {0}")]
    Truncated(String),
    #[error("the file is damaged: {0}")]
    Damaged(String),
    #[error("the disk is encrypted ({0})")]
    Encrypted(&'static str),
    /// A qcow2 file that would let a guest read another file of the host.
    #[error("the qcow2 header names {0}")]
    NamesFile(&'static str),
    #[error("expected a raw or qcow2 disk image, found {found}")]
    Unsupported { found: &'static str, hint: &'static str },
    #[error("the disk has {gib} GiB, and the limit is {max_gib} GiB")]
    TooLarge { gib: u64, max_gib: u64 },
    #[error("the file unpacks to more than {max_gib} GiB, the limit for compressed data")]
    UnpacksTooLarge { max_gib: u64 },
    #[error("unpacking its {0} stream needs more than 128 MiB of memory")]
    WindowTooLarge(&'static str),
    #[error("not enough disk space in the cache to unpack it: stopped with {free_mib} MiB free")]
    NoSpace { free_mib: u64 },
    #[error("the file changed while it was being read")]
    Changed,
    #[error("wrong sha256: expected {expected}, found {found}")]
    WrongDigest { expected: String, found: String },
    #[error("{what} has the wrong architecture: expected {expected}, found {found}")]
    WrongMachine { what: String, expected: ElfMachine, found: ElfMachine },
    #[error("the disk has neither a default EFI loader (EFI/BOOT/BOOT*.EFI) nor boot code for a BIOS")]
    NoLoader,
    #[error("it is a bare {0} file system, without a partition table or boot loader")]
    NeedsKernel(&'static str),
    #[error("it is not a Linux kernel")]
    NotKernel,
    #[error("the kernel is compressed, and QEMU can only unpack gzip")]
    CompressedKernel,
    #[error("the kernel has no EFI stub, so UEFI cannot start it")]
    NoEfiStub,
    #[error(transparent)]
    Store(#[from] Error),
}

impl From<FolderError> for Fault {
    fn from(error: FolderError) -> Self {
        Self::Store(error.into())
    }
}

impl DiskError {
    pub(super) fn new(path: &Utf8Path, fault: Fault) -> Self {
        Self { path: path.to_owned(), fault: Box::new(fault) }
    }

    /// Whether the file or the scenario is at fault, so that a retry would fail again. Otherwise the host is.
    #[must_use]
    pub fn is_configuration(&self) -> bool {
        match &*self.fault {
            Fault::Read(error) => error.raw_os_error() != Some(nix::libc::EIO),
            Fault::NoSpace { .. } | Fault::Changed | Fault::Store(_) => false,
            _ => true,
        }
    }

    /// What the user can do about it.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        Some(match &*self.fault {
            Fault::Read(_) | Fault::Store(_) => return None,
            Fault::Empty | Fault::Truncated(_) | Fault::Damaged(_) => {
                "check that the build or the download of the file has finished"
            }
            Fault::Encrypted(_) => "use a disk that is not encrypted as a whole; encrypted partitions are accepted",
            Fault::NamesFile(_) => "if you trust the file, make it self-contained: `qemu-img convert -O qcow2 IN OUT`",
            Fault::Unsupported { hint, .. } => hint,
            Fault::TooLarge { .. } => "build a smaller disk",
            Fault::UnpacksTooLarge { .. } | Fault::WindowTooLarge(_) => {
                "if you trust the file, unpack it into a sparse raw file and use that"
            }
            Fault::NoSpace { .. } => "free some space with `harness image gc`, or choose another --cache-dir",
            Fault::Changed => "wait until the build of the file has finished",
            Fault::WrongDigest { .. } => "check that this is the file you meant; if so, update `sha256`",
            Fault::WrongMachine { .. } => {
                "set `arch` or --arch to the image's architecture, or build the image for the node's"
            }
            Fault::NoLoader => {
                "set `kernel` and `initrd`, or set `firmware` to try the disk anyway; only amd64 has a BIOS"
            }
            Fault::NeedsKernel(_) => "set `kernel`, `initrd` and `cmdline`, or use the build's whole disk image",
            Fault::CompressedKernel => "unpack the kernel",
            Fault::NoEfiStub => "build it with CONFIG_EFI_STUB, or set `firmware: bios` to start it without firmware",
            Fault::NotKernel => "set `kernel` to the build's bzImage, Image or vmlinuz",
        })
    }
}
