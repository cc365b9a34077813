//! Reads the log of QEMU's `blklogwrites`, which has the format of Linux's dm-log-writes.
//!
//! The first sector is a header. Each entry is one sector, followed by its data if it is a write.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use kvm::LOG_SECTOR_BYTES as SECTOR;

use crate::{Error, le};

const MAGIC: u64 = 0x6a_7366_7773_6872;
const FLUSH: u64 = 1;
const DISCARD: u64 = 4;
pub(crate) const ENTRIES_MAX: usize = 1_000_000;
/// How much of a write is in memory at once. It is a multiple of every block size.
const CHUNK_BYTES: u64 = 1 << 20;

/// A write, or a flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Where it ends in the log.
    pub(crate) end: u64,
    /// Where on the disk its data goes.
    pub(crate) offset: u64,
    /// The size of its data; 0 for a flush.
    pub(crate) bytes: u64,
}

impl Entry {
    /// The bytes of the disk that it writes.
    pub(crate) fn range(self) -> Range<u64> {
        self.offset..self.offset + self.bytes
    }

    /// Where its data begins in the log.
    pub(crate) fn position(self) -> u64 {
        self.end - self.bytes
    }
}

#[derive(Debug)]
pub(crate) struct Log {
    path: Utf8PathBuf,
    file: File,
    pub(crate) entries: Vec<Entry>,
}

impl Log {
    /// Reads and checks all entries of the log of a disk of `disk_bytes`.
    pub(crate) fn open(path: &Utf8Path, disk_bytes: u64) -> Result<Self, Error> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        let size = file.metadata().map_err(Error::io("read", path))?.len();
        let sector_at = |offset: u64| {
            let mut sector = [0; SECTOR as usize];
            if offset + SECTOR > size {
                return Err(Error::CorruptLog { offset, reason: "it ends within an entry" });
            }
            file.read_exact_at(&mut sector, offset).map_err(Error::io("read", path))?;
            Ok(sector)
        };

        let mut entries = Vec::new();
        let mut count = 0;
        let mut next = SECTOR;
        while next < size {
            let header = sector_at(next)?;
            let entry = parse_entry(&header, next, disk_bytes);
            let entry = entry.map_err(|reason| Error::CorruptLog { offset: next, reason })?;
            if entry.end > size {
                return Err(Error::CorruptLog { offset: next, reason: "it ends within a write" });
            }
            if entries.len() == ENTRIES_MAX {
                return Err(Error::TooMany { what: "writes", max: ENTRIES_MAX });
            }
            next = entry.end;
            count += 1;
            // A discard may leave the data as it is.
            if le(&header, 16, 8) != DISCARD {
                entries.push(entry);
            }
        }

        // QEMU writes the header only at a flush, so later entries are not counted in it.
        if size > 0 {
            let header = sector_at(0)?;
            let has_header = header != [0; SECTOR as usize];
            if has_header && (le(&header, 0, 8) != MAGIC || le(&header, 16, 8) > count) {
                return Err(Error::CorruptLog { offset: 0, reason: "its header does not match its entries" });
            }
        }
        Ok(Self { path: path.to_owned(), file, entries })
    }

    pub(crate) fn read_at(&self, position: u64, buffer: &mut [u8]) -> Result<(), Error> {
        self.file.read_exact_at(buffer, position).map_err(Error::io("read", &self.path))
    }

    /// Passes the data of a write to `take` in parts, each with its offset on the disk.
    pub(crate) fn read(
        &self,
        entry: Entry,
        mut take: impl FnMut(u64, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut buffer = vec![0; entry.bytes.min(CHUNK_BYTES) as usize];
        for done in (0..entry.bytes).step_by(CHUNK_BYTES as usize) {
            let part = &mut buffer[..(entry.bytes - done).min(CHUNK_BYTES) as usize];
            self.read_at(entry.position() + done, part)?;
            take(entry.offset + done, part)?;
        }
        Ok(())
    }
}

/// Reads the entry whose sector is at offset `at` of the log.
fn parse_entry(sector: &[u8], at: u64, disk_bytes: u64) -> Result<Entry, &'static str> {
    let offset = le(sector, 0, 8).saturating_mul(SECTOR);
    let bytes = le(sector, 8, 8).saturating_mul(SECTOR);
    if sector[24..].iter().any(|byte| *byte != 0) {
        return Err("expected an entry, found data");
    }
    if offset.saturating_add(bytes) > disk_bytes {
        return Err("a write lies beyond the end of the disk");
    }

    match (le(sector, 16, 8), bytes) {
        (0, 1..) => Ok(Entry { end: at + SECTOR + bytes, offset, bytes }),
        (FLUSH, 0) | (DISCARD, _) => Ok(Entry { end: at + SECTOR, offset: 0, bytes: 0 }),
        _ => Err("an entry is neither a write nor a flush"),
    }
}

/// Builds logs for tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::{FLUSH, SECTOR};

    pub(crate) fn entry(offset: u64, data: &[u8]) -> Vec<u8> {
        let flags = if data.is_empty() { FLUSH } else { 0 };
        let mut sector = [offset / SECTOR, data.len() as u64 / SECTOR, flags].map(u64::to_le_bytes).concat();
        sector.resize(SECTOR as usize, 0);
        [&sector, data].concat()
    }

    pub(crate) fn flush() -> Vec<u8> {
        entry(0, &[])
    }

    pub(crate) fn log(entries: &[Vec<u8>]) -> Vec<u8> {
        [vec![0; SECTOR as usize], entries.concat()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{entry, flush, log};
    use super::*;

    fn open(bytes: &[u8]) -> Result<Vec<Entry>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        let log = Log::open(Utf8Path::from_path(file.path()).unwrap(), 8192);
        log.map(|log| log.entries).map_err(|error| error.to_string())
    }

    #[test]
    fn writes_and_flushes_are_read_in_order() {
        assert_eq!(open(&[]).unwrap(), []);
        let expected = [Entry { end: 2048, offset: 4096, bytes: 1024 }, Entry { end: 2560, offset: 0, bytes: 0 }];
        assert_eq!(open(&log(&[entry(4096, &[7; 1024]), flush()])).unwrap(), expected);
    }

    #[test]
    fn a_corrupt_log_is_refused() {
        let good = log(&[entry(0, &[7; 1024])]);
        let mut counts_more = good.clone();
        counts_more[..24].copy_from_slice(&[MAGIC, 1, 2].map(u64::to_le_bytes).concat());

        for (bytes, reason) in [
            (good[..1536].to_vec(), "it ends within a write"),
            (good[..600].to_vec(), "it ends within an entry"),
            (log(&[vec![7; 512]]), "expected an entry, found data"),
            (log(&[vec![0; 512]]), "neither a write nor a flush"),
            (log(&[entry(8192, &[7; 512])]), "beyond the end of the disk"),
            (counts_more, "its header does not match its entries"),
        ] {
            let error = open(&bytes).unwrap_err();
            assert!(error.ends_with(reason), "{error}");
        }
    }
}
