//! Reads ext2, ext3 and ext4 as Linux would mount them after a power cut: with the journal's committed transactions.
//!
//! The format is described in Linux's `Documentation/filesystems/ext4`. Checksums are not verified, since a state has
//! only whole writes. Without a journal, a state may be inconsistent, so a block that makes no sense counts as empty.

pub(crate) mod folder;
pub(crate) mod inode;
mod journal;
mod superblock;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use self::inode::Inode;
use self::journal::Journal;
use self::superblock::Superblock;
use crate::log::Entry;
use crate::replayed::ReplayedDisk;
use crate::{Error, le};

pub(crate) const ROOT_INODE: u32 = 2;

/// The blocks of a file system on its disk, without regard to its journal.
#[derive(Debug, Clone, Copy)]
struct Device {
    /// Its offset on the disk.
    start: u64,
    block_bytes: u64,
    blocks: u64,
}

impl Device {
    /// A block beyond the end has only zeros.
    fn read(self, disk: &ReplayedDisk, block: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; self.block_bytes as usize];
        if block < self.blocks {
            disk.read(self.start + block * self.block_bytes, &mut bytes)?;
        }
        Ok(bytes)
    }
}

/// One file system of a disk.
pub(crate) struct Volume {
    device: Device,
    superblock: Superblock,
    /// The first block of each group's table of inodes, and the group of each such block.
    tables: Vec<u64>,
    group_of_table: BTreeMap<u64, u64>,
    journal: Option<Journal>,
}

/// The bytes of the disk that a file system occupies; `None` if none starts at this offset.
pub(crate) fn range_at(disk: &ReplayedDisk, start: u64) -> Result<Option<Range<u64>>, Error> {
    let superblock = Superblock::at(disk, start)?;
    Ok(superblock.map(|superblock| start..start.saturating_add(superblock.bytes()).min(disk.bytes())))
}

/// Whether the file system at this offset is mounted before its `first_write`, or by it. Otherwise, something writes to
/// its device, as an update does to a slot, and what looks like files on the way is a mix of two images.
pub(crate) fn is_mounted(disk: &ReplayedDisk, start: u64, first_write: Entry) -> Result<bool, Error> {
    let superblocks = [Superblock::at(disk, start)?, Superblock::written_by(disk, start, first_write)?];
    Ok(superblocks.iter().flatten().any(Superblock::is_mounted))
}

impl Volume {
    /// # Errors
    /// [`Error::Unreadable`] if its files cannot be read exactly.
    pub(crate) fn open(disk: &ReplayedDisk, range: Range<u64>) -> Result<Self, Error> {
        let superblock = Superblock::at(disk, range.start)?.ok_or(Error::Unreadable("it has no superblock"))?;
        superblock.check()?;
        let block_bytes = superblock.block_bytes();
        let device = Device { start: range.start, block_bytes, blocks: (range.end - range.start) / block_bytes };

        let tables = inode_tables(disk, device, &superblock)?;
        let group_of_table = tables.iter().copied().zip(0..).collect();
        let mut volume = Self { device, superblock, tables, group_of_table, journal: None };
        if let Some(number) = volume.superblock.journal_inode() {
            let extents = Inode::read(&volume, disk, number)?.extents;
            let mut journal = Journal::new(device, extents);
            journal.update(disk)?;
            volume.journal = Some(journal);
        }
        Ok(volume)
    }

    pub(crate) fn block_bytes(&self) -> u64 {
        self.device.block_bytes
    }

    pub(crate) fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    /// Where it was last mounted; empty if that is not known.
    pub(crate) fn mount_point(&self) -> String {
        self.superblock.mount_point()
    }

    /// The offset of a block on the disk.
    pub(crate) fn offset_of(&self, block: u64) -> u64 {
        self.device.start + block * self.block_bytes()
    }

    /// Its blocks that these bytes of the disk touch.
    pub(crate) fn blocks_in(&self, bytes: &Range<u64>) -> Range<u64> {
        let Device { start, block_bytes, blocks } = self.device;
        let first = bytes.start.saturating_sub(start) / block_bytes;
        let end = bytes.end.saturating_sub(start).div_ceil(block_bytes);
        first.min(blocks)..end.min(blocks)
    }

    /// Reads a block as it is once the journal has been replayed.
    pub(crate) fn block(&self, disk: &ReplayedDisk, block: u64) -> Result<Vec<u8>, Error> {
        match self.journal.as_ref().and_then(|journal| journal.read(disk, block)) {
            Some(replayed) => replayed,
            None => self.device.read(disk, block),
        }
    }

    /// Follows a write to these blocks, which the disk already has. Returns the blocks whose copy in the journal has
    /// come, changed or gone.
    pub(crate) fn follow(&mut self, disk: &ReplayedDisk, written: &Range<u64>) -> Result<BTreeSet<u64>, Error> {
        let replayed = match &mut self.journal {
            Some(journal) if journal.overlaps(written) => journal.update(disk)?,
            _ => BTreeSet::new(),
        };

        let (block, offset) = self.superblock.position();
        if written.contains(&block) || replayed.contains(&block) {
            let now = Superblock::parse(&self.block(disk, block)?[offset..]);
            let same = now.filter(|now| now.has_layout_of(&self.superblock));
            self.superblock = same.ok_or(Error::Unreadable("it was resized or created anew"))?;
            self.superblock.check()?;
        }
        Ok(replayed)
    }

    /// Whether these bytes of the disk hold a part of its journal, or inodes.
    pub(crate) fn has_metadata_in(&self, bytes: &Range<u64>) -> bool {
        let mut blocks = self.blocks_in(bytes);
        self.journal.as_ref().is_some_and(|journal| journal.overlaps(&blocks))
            || blocks.any(|block| !self.inodes_in(block).is_empty())
    }

    /// The numbers of the inodes that a block holds, if it is a part of a table of them.
    pub(crate) fn inodes_in(&self, block: u64) -> Range<u32> {
        let Some((table, group)) = self.group_of_table.range(..=block).next_back() else { return 0..0 };
        let per_group = self.superblock.inodes_per_group();
        let per_block = self.block_bytes() / self.superblock.inode_bytes();
        let number = |index: u64| u32::try_from(group * per_group + index.min(per_group) + 1).unwrap_or(u32::MAX);
        let first = (block - table).saturating_mul(per_block);
        number(first)..number(first.saturating_add(per_block))
    }

    /// The bytes of an inode; none if the file system has no such number.
    fn raw_inode(&self, disk: &ReplayedDisk, number: u32) -> Result<Vec<u8>, Error> {
        let (per_group, inode_bytes) = (self.superblock.inodes_per_group(), self.superblock.inode_bytes());
        let index = u64::from(number.wrapping_sub(1));
        let Some(table) = self.tables.get((index / per_group) as usize) else { return Ok(Vec::new()) };

        let offset = index % per_group * inode_bytes;
        let block = self.block(disk, table.saturating_add(offset / self.block_bytes()))?;
        Ok(block[(offset % self.block_bytes()) as usize..][..inode_bytes as usize].to_vec())
    }
}

/// Reads from the group descriptors where each group has its inodes. Only resizing changes that.
fn inode_tables(disk: &ReplayedDisk, device: Device, superblock: &Superblock) -> Result<Vec<u64>, Error> {
    let groups = superblock.groups() as usize;
    let mut tables = Vec::new();
    let mut index = 0;
    while tables.len() < groups {
        let block = device.read(disk, superblock.descriptor_block(index))?;
        let descriptors = block.chunks_exact(superblock.descriptor_bytes() as usize);
        tables.extend(descriptors.map(|descriptor| le(descriptor, 0x28, 4) << 32 | le(descriptor, 0x8, 4)));
        index += 1;
    }
    tables.truncate(groups);
    Ok(tables)
}
