//! The user's file: opened once and only for reading, and watched for changes.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::time::Duration;

use camino::Utf8Path;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::error::Fault;
use super::job::Job;
use crate::hex;
use crate::sparse::{BLOCK, ZEROS, next_data};

/// A plain SHA-256 covers the zeros of holes too. With more holes than this, it is computed only on request.
const HOLES_WORTH_HASHING_BYTES: u64 = 2 << 30;

/// What identifies a file and changes with its content. Unlike the time of modification, `ctime` cannot be set back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    device: u64,
    inode: u64,
    size: u64,
    mtime: (i64, i64),
    ctime: (i64, i64),
}

impl Stamp {
    fn of(meta: &Metadata) -> Self {
        let (mtime, ctime) = ((meta.mtime(), meta.mtime_nsec()), (meta.ctime(), meta.ctime_nsec()));
        Self { device: meta.dev(), inode: meta.ino(), size: meta.len(), mtime, ctime }
    }

    /// How long further writes may leave the stamp as it is: a tick of the kernel's clock, or up to two seconds on a
    /// file system that keeps no fractions.
    pub(super) fn granularity(&self) -> Duration {
        Duration::from_millis(if self.ctime.1 == 0 { 2050 } else { 50 })
    }
}

pub(super) struct Source {
    pub(super) file: File,
    opened: Metadata,
}

impl Source {
    pub(super) fn open(path: &Utf8Path) -> Result<Self, Fault> {
        // Without the flag, opening a named pipe would wait for a writer.
        let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
        let opened = file.metadata()?;
        match opened.file_type() {
            kind if kind.is_dir() => Err(io::Error::from(io::ErrorKind::IsADirectory).into()),
            kind if !kind.is_file() => Err(io::Error::other("not a regular file").into()),
            _ => Ok(Self { file, opened }),
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.opened.len()
    }

    /// The stamp that the file had when it was opened.
    pub(super) fn stamp(&self) -> Stamp {
        Stamp::of(&self.opened)
    }

    /// Fails if the file has been written to since it was opened.
    pub(super) fn check_unchanged(&self) -> Result<(), Fault> {
        let meta = self.file.metadata()?;
        let (before, mut now) = (self.stamp(), Stamp::of(&meta));
        // A build that deletes or replaces the file changes its `ctime`, but not what is being read.
        if meta.nlink() != self.opened.nlink() {
            now.ctime = before.ctime;
        }
        if now == before { Ok(()) } else { Err(Fault::Changed) }
    }

    pub(super) fn is_quick_to_hash(&self) -> bool {
        self.size().saturating_sub(self.opened.blocks() * 512) <= HOLES_WORTH_HASHING_BYTES
    }

    /// The digest that `sha256sum` prints.
    pub(super) fn sha256(&self, job: &Job) -> Result<String, Fault> {
        const DOING: &str = "computing the sha256 of";
        let (mut hash, mut end) = (Sha256::new(), 0);
        let mut add = |offset: u64, bytes: &[u8]| -> Result<(), Fault> {
            while end < offset {
                job.advance(DOING, end, self.size())?;
                let zeros = &ZEROS[..(offset - end).min(BLOCK as u64) as usize];
                hash.update(zeros);
                end += zeros.len() as u64;
            }
            hash.update(bytes);
            end += bytes.len() as u64;
            Ok(())
        };
        self.for_each_block(job, DOING, &mut add)?;
        add(self.size(), &[])?;
        Ok(hex(&hash.finalize()))
    }

    /// Calls `visit` with the offset and the bytes of each block that is not a hole, in order.
    pub(super) fn for_each_block(
        &self,
        job: &Job,
        doing: &'static str,
        mut visit: impl FnMut(u64, &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let (mut buffer, mut offset) = (vec![0; BLOCK], 0);
        while let Some(data) = next_data(&self.file, offset)?.filter(|data| *data < self.size()) {
            job.advance(doing, data, self.size())?;
            offset = data - data % BLOCK as u64;
            let block = &mut buffer[..(self.size() - offset).min(BLOCK as u64) as usize];
            self.file.read_exact_at(block, offset)?;
            visit(offset, block)?;
            offset += block.len() as u64;
        }
        Ok(())
    }

    /// Reads the file from its start, and reports how far it is if there is a word for `doing` so.
    pub(super) fn reader<'a>(&'a self, job: &'a Job, doing: Option<&'static str>) -> impl Read + 'a {
        Reader { source: self, job, doing, offset: 0 }
    }
}

struct Reader<'a> {
    source: &'a Source,
    job: &'a Job,
    doing: Option<&'static str>,
    offset: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.doing {
            Some(doing) => self.job.advance(doing, self.offset, self.source.size())?,
            None => self.job.check_wanted()?,
        }
        let read = self.source.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
