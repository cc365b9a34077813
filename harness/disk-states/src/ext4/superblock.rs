//! The superblock: the layout and the features of a file system.

use crate::log::Entry;
use crate::replayed::ReplayedDisk;
use crate::{Error, le};

const OFFSET: u64 = 1024;
const BYTES: usize = 1024;
const MAGIC: u64 = 0xef53;
/// Enough for 8 TiB with the usual size of a group.
const GROUPS_MAX: usize = 65_536;

/// A feature: the offset of its field, and its bit.
type Feature = (usize, u64);
const HAS_JOURNAL: Feature = (0x5c, 0x4);
const SPARSE_SUPER2: Feature = (0x5c, 0x200);
const FAST_COMMIT: Feature = (0x5c, 0x400);
const NEEDS_RECOVERY: Feature = (0x60, 0x4);
const META_BG: Feature = (0x60, 0x10);
const IS_64_BIT: Feature = (0x60, 0x80);
const INLINE_DATA: Feature = (0x60, 0x8000);
const SPARSE_SUPER: Feature = (0x64, 0x1);
/// Not a feature, but a bit of the field `s_state`.
const IS_CLEAN: Feature = (0x3a, 0x1);

pub(super) struct Superblock([u8; BYTES]);

impl Superblock {
    /// `None` if no such file system starts at this offset.
    pub(super) fn at(disk: &ReplayedDisk, start: u64) -> Result<Option<Self>, Error> {
        if start.saturating_add(OFFSET + BYTES as u64) > disk.bytes() {
            return Ok(None);
        }
        let mut bytes = [0; BYTES];
        disk.read(start + OFFSET, &mut bytes)?;
        Ok(Self::parse(&bytes))
    }

    /// The superblock that a write puts into a file system at this offset, if any.
    pub(super) fn written_by(disk: &ReplayedDisk, start: u64, write: Entry) -> Result<Option<Self>, Error> {
        let offset = start + OFFSET;
        if offset < write.offset || offset + BYTES as u64 > write.range().end {
            return Ok(None);
        }
        let mut bytes = [0; BYTES];
        disk.log.read_at(write.position() + (offset - write.offset), &mut bytes)?;
        Ok(Self::parse(&bytes))
    }

    /// Whether the kernel has marked it as mounted for writing.
    pub(super) fn is_mounted(&self) -> bool {
        self.has(NEEDS_RECOVERY) || !self.has(IS_CLEAN)
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        Some(Self(*bytes.first_chunk()?)).filter(|_| le(bytes, 0x38, 2) == MAGIC)
    }

    /// Checks that its numbers make sense, and that no feature keeps files where they would be missed.
    pub(super) fn check(&self) -> Result<(), Error> {
        let fits_block = |bytes: u64, min| bytes.is_power_of_two() && (min..=self.block_bytes()).contains(&bytes);
        let has_groups = self.blocks_per_group() > 0 && self.inodes_per_group() > 0;
        if !has_groups || !fits_block(self.inode_bytes(), 128) || !fits_block(self.descriptor_bytes(), 32) {
            return Err(Error::Unreadable("its superblock is invalid"));
        }
        Error::check_count(usize::try_from(self.groups()).unwrap_or(usize::MAX), "block groups", GROUPS_MAX)?;

        let unsupported = [
            (self.has(FAST_COMMIT), "it has the feature fast_commit"),
            (self.has(INLINE_DATA), "it has the feature inline_data"),
            (self.has(META_BG) && self.has(SPARSE_SUPER2), "it has the features meta_bg and sparse_super2"),
            (self.journal_inode() == Some(0), "its journal is on another device"),
        ];
        unsupported.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| Err(Error::Unreadable(why)))
    }

    fn has(&self, (offset, bit): Feature) -> bool {
        le(&self.0, offset, 4) & bit != 0
    }

    /// Whether both are of the same file system, with its inodes in the same places.
    pub(super) fn has_layout_of(&self, other: &Self) -> bool {
        let layout = |one: &Self| {
            let sizes = [one.bytes(), one.block_bytes(), one.inodes_per_group(), one.inode_bytes()];
            let uuid = [le(&one.0, 0x68, 8), le(&one.0, 0x70, 8)];
            (sizes, uuid, one.journal_inode())
        };
        layout(self) == layout(other)
    }

    /// Its own block, and its offset in that.
    pub(super) fn position(&self) -> (u64, usize) {
        (OFFSET / self.block_bytes(), (OFFSET % self.block_bytes()) as usize)
    }

    pub(super) fn block_bytes(&self) -> u64 {
        1024 << le(&self.0, 0x18, 4).min(6)
    }

    fn blocks(&self) -> u64 {
        let high = if self.has(IS_64_BIT) { le(&self.0, 0x150, 4) } else { 0 };
        high << 32 | le(&self.0, 0x4, 4)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.blocks().saturating_mul(self.block_bytes())
    }

    fn first_data_block(&self) -> u64 {
        le(&self.0, 0x14, 4)
    }

    fn blocks_per_group(&self) -> u64 {
        le(&self.0, 0x20, 4)
    }

    pub(super) fn groups(&self) -> u64 {
        self.blocks().saturating_sub(self.first_data_block()).div_ceil(self.blocks_per_group())
    }

    pub(super) fn inodes_per_group(&self) -> u64 {
        le(&self.0, 0x28, 4)
    }

    pub(super) fn inode_bytes(&self) -> u64 {
        let is_first_revision = le(&self.0, 0x4c, 4) == 0;
        if is_first_revision { 128 } else { le(&self.0, 0x58, 2) }
    }

    pub(super) fn descriptor_bytes(&self) -> u64 {
        if self.has(IS_64_BIT) { le(&self.0, 0xfe, 2) } else { 32 }
    }

    /// Where the block of group descriptors with this index is.
    pub(super) fn descriptor_block(&self, index: u64) -> u64 {
        let first_meta_group = le(&self.0, 0x104, 4);
        if !self.has(META_BG) || index < first_meta_group.max(1) {
            return self.position().0 + 1 + index;
        }
        let group = index * (self.block_bytes() / self.descriptor_bytes());
        let is_power_of = |base: u64| base.pow(group.ilog(base)) == group;
        let has_backup = !self.has(SPARSE_SUPER) || [3, 5, 7].into_iter().any(is_power_of);
        self.first_data_block() + group * self.blocks_per_group() + u64::from(has_backup)
    }

    /// `None` without a journal.
    pub(super) fn journal_inode(&self) -> Option<u32> {
        self.has(HAS_JOURNAL).then(|| le(&self.0, 0xe0, 4) as u32)
    }

    pub(super) fn mount_point(&self) -> String {
        let name = self.0[0x88..0x88 + 64].split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(name).into_owned()
    }
}
