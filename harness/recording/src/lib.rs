//! Finds the states that a power cut can leave in a log of disk writes, and builds their disks.
//!
//! What a cut leaves is a prefix of the writes. Few prefixes differ in a way that matters, and [`choose()`] finds those
//! without booting any. Read the files in this order:
//!
//! | file | concern |
//! |---|---|
//! | `log` | reads QEMU's log of one disk |
//! | `order` | pure: puts the writes of several disks in one order |
//! | `disk` | a disk at the start of the recording; builds it with a prefix of its log |
//! | `debugfs` | runs that program, confined, and reads its output |
//! | `volume` | a copy of one ext4 file system, which follows the log |
//! | `tree` | follows the files of a volume from state to state |
//! | `damage` | pure: from the versions of a file to its damage |
//! | `states` | pure: from the damage to the states that are worth trying |
//! | `choose` | the whole job |
//!
//! A guest has written all of these bytes, so they are untrusted. Everything here may block on a disk.

mod choose;
mod damage;
mod debugfs;
mod disk;
mod log;
mod order;
mod states;
#[cfg(test)]
mod tests;
mod tree;
mod volume;

use std::io;

use camino::{Utf8Path, Utf8PathBuf};

pub use choose::{Input, choose};
pub use debugfs::PROGRAM as READER;
pub use disk::RecordedDisk;
pub use order::Sample;

/// Why a recording could not be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to {doing} {path}")]
    Io {
        doing: &'static str,
        path: Utf8PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("QEMU's log of the disk's writes is corrupt at byte {offset}: {reason}")]
    CorruptLog { offset: u64, reason: &'static str },
    #[error("too many {what}, expected at most {max}")]
    TooMany { what: &'static str, max: usize },
    #[error("failed to start debugfs")]
    ReaderNotStarted(#[source] kvm::Error),
    #[error("debugfs failed to read the file system: {0}")]
    Unreadable(String),
}

impl Error {
    /// How to avoid it, if that is known.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::CorruptLog { .. } => Some("QEMU before 7.2.9 and 8.1.5 has such a bug; upgrade it"),
            Self::TooMany { .. } => Some("record a shorter operation, or cut at moments from a range"),
            Self::Io { .. } | Self::ReaderNotStarted(_) | Self::Unreadable(_) => None,
        }
    }

    fn io(doing: &'static str, path: &Utf8Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, path: path.to_owned(), source }
    }
}

/// The little-endian number of `len` bytes at this offset.
fn le(bytes: &[u8], at: usize, len: usize) -> u64 {
    bytes[at..at + len].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
