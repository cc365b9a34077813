//! Reads a disk as it is after some of its logged writes. Their data stays in the log, so nothing is copied.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use camino::Utf8PathBuf;
use images::disk::ReadAt;

use crate::Error;
use crate::disk::{Image, RecordedDisk};
use crate::log::{Entry, Log};

/// How much is compared at once.
const CHUNK_BYTES: u64 = 64 << 10;

/// Bytes of the disk whose latest data is in the log.
#[derive(Debug, Clone, Copy)]
struct Written {
    bytes: u64,
    /// Where in the log they begin.
    position: u64,
}

pub(crate) struct ReplayedDisk {
    path: Utf8PathBuf,
    /// The disk before the first write.
    start: Image,
    pub(crate) log: Log,
    /// By their offsets on the disk. They do not overlap.
    written: BTreeMap<u64, Written>,
}

impl ReplayedDisk {
    pub(crate) fn open(disk: &RecordedDisk) -> Result<Self, Error> {
        let start = disk.open_at_start()?;
        let log = Log::open(&disk.log, start.size())?;
        Ok(Self { path: disk.overlay.clone(), start, log, written: BTreeMap::new() })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.start.size()
    }

    pub(crate) fn apply(&mut self, write: Entry) {
        let range = write.range();
        self.split_at(range.start);
        self.split_at(range.end);
        self.written.extract_if(range, |_, _| true).for_each(drop);
        self.written.insert(write.offset, Written { bytes: write.bytes, position: write.position() });
    }

    /// Makes `offset` the border between two parts, if it lies within one.
    fn split_at(&mut self, offset: u64) {
        let Some((start, part)) = self.written.range_mut(..offset).next_back() else { return };
        let before = offset - start;
        if before < part.bytes {
            let rest = Written { bytes: part.bytes - before, position: part.position + before };
            part.bytes = before;
            self.written.insert(offset, rest);
        }
    }

    /// Whether later writes have replaced all of this one.
    pub(crate) fn has_replaced(&self, write: Entry) -> bool {
        self.written.range(write.range()).all(|(_, part)| !(write.position()..write.end).contains(&part.position))
    }

    /// Whether a write has other data for a part of its range than the disk has now.
    pub(crate) fn would_change(&self, write: Entry, part: Range<u64>) -> Result<bool, Error> {
        for offset in part.clone().step_by(CHUNK_BYTES as usize) {
            let mut old = vec![0; (part.end - offset).min(CHUNK_BYTES) as usize];
            let mut new = old.clone();
            self.read(offset, &mut old)?;
            self.log.read_at(write.position() + (offset - write.offset), &mut new)?;
            if old != new {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fills `buffer` from a range that lies within the disk.
    pub(crate) fn read(&self, mut offset: u64, mut buffer: &mut [u8]) -> Result<(), Error> {
        while !buffer.is_empty() {
            let wanted = buffer.len() as u64;
            let earlier = self.written.range(..=offset).next_back();
            let (bytes, position) = match earlier.filter(|(start, part)| offset - *start < part.bytes) {
                Some((start, part)) => (part.bytes - (offset - start), Some(part.position + (offset - start))),
                None => (self.written.range(offset..).next().map_or(wanted, |(start, _)| start - offset), None),
            };

            let (part, rest) = buffer.split_at_mut(bytes.min(wanted) as usize);
            match position {
                Some(position) => self.log.read_at(position, part)?,
                None => self.start.read(&mut *part, offset).map_err(Error::io("read", &self.path))?,
            }
            offset += part.len() as u64;
            buffer = rest;
        }
        Ok(())
    }
}

impl ReadAt for ReplayedDisk {
    fn size(&self) -> io::Result<u64> {
        Ok(self.bytes())
    }

    fn fill(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read(offset, buffer).map_err(io::Error::other)
    }
}
