//! Finds the states that a power cut can leave in a log of disk writes, and builds their disks.
//!
//! What a cut leaves is a prefix of the writes, less what a disk had only in its cache. Neighbouring prefixes with the
//! same files are one state, and [`find_states`] finds them without booting any. Read the files in this order:
//!
//! | file | concern |
//! |---|---|
//! | `log` | reads QEMU's log of one disk |
//! | `order` | pure: puts the writes of several disks in one order |
//! | `disk` | a disk at the start of the recording; builds it with a prefix of its log |
//! | `replayed` | reads that disk after some of its writes, without building it |
//! | `ext4` | reads a file system as it would be mounted after a cut |
//! | `tree` | follows its files from write to write |
//! | `changes` | pure: from the differences between two states to what was created, renamed, removed or written |
//! | `damage` | pure: from the versions of a file to its damage |
//! | `digest` | sums up the changed files, so that equal states of several recordings are known |
//! | `examined` | collects the changes and the damage of one file system |
//! | `raw` | pure: names the partition of a write whose files are not compared |
//! | `cache` | pure: which writes a disk may lose, and which of those matter |
//! | `states` | the whole job |
//!
//! A guest has written all of these bytes, so they are untrusted. Everything here may block on a disk.

mod cache;
mod changes;
mod damage;
mod digest;
mod disk;
mod examined;
mod ext4;
mod log;
mod order;
mod raw;
mod replayed;
mod states;
#[cfg(test)]
mod tests;
mod tree;

use std::io;

use camino::{Utf8Path, Utf8PathBuf};

pub use disk::RecordedDisk;
pub use order::Sample;
pub use states::{Input, find_states};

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
    /// The files of a file system cannot be read, for this reason.
    #[error("{0}")]
    Unreadable(&'static str),
}

impl Error {
    /// How to avoid it, if that is known.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::CorruptLog { .. } => Some("QEMU before 7.2.9 and 8.1.5 has such a bug; upgrade it"),
            Self::TooMany { .. } => Some("record a shorter operation, or cut at moments from a range"),
            Self::Io { .. } | Self::Unreadable(_) => None,
        }
    }

    fn io(doing: &'static str, path: &Utf8Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, path: path.to_owned(), source }
    }

    /// Fails if there are more than `max` of something.
    fn check_count(count: usize, what: &'static str, max: usize) -> Result<(), Self> {
        if count > max { Err(Self::TooMany { what, max }) } else { Ok(()) }
    }
}

/// The little-endian number of `len` bytes at this offset; 0 if that is out of range.
fn le(bytes: &[u8], at: usize, len: usize) -> u64 {
    field(bytes, at, len).iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The same in big-endian order.
fn be(bytes: &[u8], at: usize, len: usize) -> u64 {
    field(bytes, at, len).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn field(bytes: &[u8], at: usize, len: usize) -> &[u8] {
    bytes.get(at..).and_then(|rest| rest.get(..len)).unwrap_or_default()
}
