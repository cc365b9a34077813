//! A copy of one ext4 file system, to which the writes of the log are applied in order.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use camino::{Utf8Path, Utf8PathBuf};

use crate::debugfs::{Debugfs, Output, Request, open_to_reader};
use crate::{Error, le};

const SUPERBLOCK_OFFSET: u64 = 1024;
/// The size of the superblocks of the file system and of its journal, and the smallest block size.
const SUPERBLOCK_BYTES: usize = 1024;
/// How a block begins with which the journal commits a transaction.
const COMMIT_BLOCK: [u8; 8] = [0xc0, 0x3b, 0x39, 0x98, 0, 0, 0, 2];

/// The superblock of ext2, ext3 or ext4 (Linux, `Documentation/filesystems/ext4/super.rst`).
pub(crate) struct Superblock([u8; SUPERBLOCK_BYTES]);

impl Superblock {
    /// `None` if no such file system starts at this offset.
    pub(crate) fn at(disk: &File, start: u64) -> Option<Self> {
        let mut bytes = [0; SUPERBLOCK_BYTES];
        disk.read_exact_at(&mut bytes, start.checked_add(SUPERBLOCK_OFFSET)?).ok()?;
        (le(&bytes, 0x38, 2) == 0xef53).then_some(Self(bytes))
    }

    fn block_bytes(&self) -> u64 {
        1024 << le(&self.0, 0x18, 4).min(6)
    }

    pub(crate) fn bytes(&self) -> u64 {
        let is_64_bit = le(&self.0, 0x60, 4) & 0x80 != 0;
        let high = if is_64_bit { le(&self.0, 0x150, 4) } else { 0 };
        (high << 32 | le(&self.0, 0x4, 4)).saturating_mul(self.block_bytes())
    }

    fn has_journal(&self) -> bool {
        le(&self.0, 0x5c, 4) & 0x4 != 0
    }

    /// Whether metadata becomes durable only with a commit block. With `fast_commit`, it also does in other ways.
    fn changes_only_at_commits(&self) -> bool {
        self.has_journal() && le(&self.0, 0x5c, 4) & 0x400 == 0
    }

    /// Where it was last mounted; empty if that is not known.
    fn mount_point(&self) -> String {
        let name = self.0[0x88..0x88 + 64].split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(name).into_owned()
    }
}

pub(crate) struct Volume {
    path: Utf8PathBuf,
    file: File,
    /// Where it lies on its disk.
    range: Range<u64>,
    superblock: Superblock,
    debugfs: Debugfs,
    /// Where the journal's superblock is, once that is known.
    journal_offset: Option<u64>,
    /// Whether the files may have changed since they were last read.
    pub(crate) has_changed: bool,
    has_unflushed_writes: bool,
}

impl Volume {
    /// Copies the file system that lies in this range of a disk to `path`.
    pub(crate) fn copy(disk: &File, range: Range<u64>, path: &Utf8Path, debugfs: Debugfs) -> Result<Self, Error> {
        let create = || {
            images::sparse::copy_range(disk, range.clone(), path)?;
            let file = File::options().read(true).write(true).open(path)?;
            open_to_reader(&file).map(|()| file)
        };
        let file = create().map_err(Error::io("create", path))?;
        let superblock = Superblock::at(&file, 0).ok_or_else(|| Error::Unreadable("no superblock".to_owned()))?;
        Ok(Self {
            path: path.to_owned(),
            file,
            range,
            superblock,
            debugfs,
            journal_offset: None,
            has_changed: false,
            has_unflushed_writes: false,
        })
    }

    /// Applies a write to the disk, as far as it concerns this file system.
    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), Error> {
        let start = offset.max(self.range.start);
        let end = (offset + data.len() as u64).min(self.range.end);
        if start >= end {
            return Ok(());
        }
        let data = &data[(start - offset) as usize..(end - offset) as usize];
        self.has_changed |= data.chunks(SUPERBLOCK_BYTES).any(|block| block.starts_with(&COMMIT_BLOCK));
        self.has_unflushed_writes = true;
        self.file.write_all_at(data, start - self.range.start).map_err(Error::io("write", &self.path))
    }

    pub(crate) fn flush(&mut self) {
        self.has_changed |= self.has_unflushed_writes && !self.superblock.changes_only_at_commits();
        self.has_unflushed_writes = false;
    }

    pub(crate) fn mount_point(&self) -> String {
        Superblock::at(&self.file, 0).map(|superblock| superblock.mount_point()).unwrap_or_default()
    }

    /// Replays the journal, as mounting after a power cut would, and lists these folders.
    pub(crate) async fn recover_and_list(&mut self, folders: &[u32]) -> Result<Output, Error> {
        self.has_changed = false;
        if !self.superblock.has_journal() {
            return self.read(Request { folders, ..Request::default() }).await;
        }

        // Replaying writes blocks to where the guest will write them too, so that need not be undone. But it also marks
        // the journal as empty, which would hide the transactions that follow.
        let offset = self.journal_offset().await?;
        let mut journal = [0; SUPERBLOCK_BYTES];
        self.file.read_exact_at(&mut journal, offset).map_err(Error::io("read", &self.path))?;
        let output = self.read(Request { replays_journal: true, folders, ..Request::default() }).await?;
        self.file.write_all_at(&journal, offset).map_err(Error::io("write", &self.path))?;
        Ok(output)
    }

    pub(crate) async fn read(&self, request: Request<'_>) -> Result<Output, Error> {
        self.debugfs.run(&self.file, request).await
    }

    async fn journal_offset(&mut self) -> Result<u64, Error> {
        if let Some(offset) = self.journal_offset {
            return Ok(offset);
        }
        let block = self.read(Request { finds_journal: true, ..Request::default() }).await?.journal_block;
        let offset = block.and_then(|block| block.checked_mul(self.superblock.block_bytes()));
        let offset = offset.filter(|offset| (1..self.range.end - self.range.start).contains(offset));
        let offset = offset.ok_or_else(|| Error::Unreadable("its journal is on another device".to_owned()))?;
        Ok(*self.journal_offset.insert(offset))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Otherwise, it is removed with its folder.
        let _ = std::fs::remove_file(&self.path);
    }
}
