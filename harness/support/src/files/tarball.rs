//! Detects tarballs by their first bytes, since file names are unreliable.

use std::fs::File;
use std::io::{self, Read as _};

use camino::Utf8Path;

/// Bytes of a tar archive's first header.
const HEADER_BYTES: u64 = 512;

/// How a file is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
}

impl Compression {
    /// The compression of a file that begins with these bytes; `None` for none of these.
    #[must_use]
    pub fn of(head: &[u8]) -> Option<Self> {
        match head {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            // A stream may start with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            _ => None,
        }
    }
}

/// Whether a file that begins with these bytes is a tar archive: POSIX's or GNU's.
#[must_use]
pub fn is_tar(head: &[u8]) -> bool {
    head.get(257..262) == Some(b"ustar")
}

/// Checks that a file is a tarball, plain or compressed with gzip or zstd.
///
/// # Errors
/// Fails if the file is not a tarball or cannot be read.
pub fn check(path: &Utf8Path) -> io::Result<()> {
    let mut head = Vec::new();
    File::open(path)?.take(HEADER_BYTES).read_to_end(&mut head)?;
    if is_tar(&head) || Compression::of(&head).is_some() {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "not a tar archive (uncompressed, gzip or zstd)"))
}
