//! Reads from untrusted files and buffers, at offsets that may lie anywhere.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

/// A file, or the disk that several files make up.
pub trait ReadAt {
    fn size(&self) -> io::Result<u64>;

    /// Fills the whole buffer.
    fn fill(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl ReadAt for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn fill(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
}

/// `len` bytes at `offset`, or fewer if the file ends before.
pub(super) fn read_at(file: &dyn ReadAt, offset: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len.min(file.size()?.saturating_sub(offset)) as usize];
    file.fill(offset, &mut bytes)?;
    Ok(bytes)
}

/// Whether `bytes` has `magic` at this offset.
pub(super) fn has(bytes: &[u8], at: usize, magic: &[u8]) -> bool {
    bytes.get(at..).is_some_and(|rest| rest.starts_with(magic))
}

/// The little-endian number of `len` bytes at this offset; 0 if it is out of range.
pub(super) fn le(bytes: &[u8], at: usize, len: usize) -> u64 {
    field(bytes, at, len).iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The big-endian number of `len` bytes at this offset; 0 if it is out of range.
pub(super) fn be(bytes: &[u8], at: usize, len: usize) -> u64 {
    field(bytes, at, len).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn field(bytes: &[u8], at: usize, len: usize) -> &[u8] {
    bytes.get(at..).and_then(|rest| rest.get(..len)).unwrap_or_default()
}
