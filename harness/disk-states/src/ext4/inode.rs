//! An inode: what kind of file it is, its attributes, and where its content lies.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;

use super::Volume;
use crate::replayed::ReplayedDisk;
use crate::{Error, field, le};

const USES_EXTENTS: u64 = 0x8_0000;
const EXTENT_MAGIC: u64 = 0xf30a;
/// The size of the header and of each entry in a node of an extent tree.
const EXTENT_ENTRY_BYTES: usize = 12;
const EXTENT_DEPTH_MAX: u64 = 5;
/// A larger length marks an extent that is allocated, but has not been written.
const WRITTEN_BLOCKS_MAX: u64 = 32_768;
/// Without extents, an inode has this many direct pointers, and then one each with one, two and three levels.
const DIRECT_POINTERS: usize = 12;
/// How many extents one file may have, and how many blocks that list them.
const EXTENTS_MAX: usize = 1 << 20;
const INDEX_BLOCKS_MAX: usize = 1 << 14;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    File,
    Folder,
    /// A symbolic link, a device, a socket or a pipe.
    Special,
    /// A name refers to it, but it is not in use. Only a file system without a journal can be left so.
    Unused,
}

/// Consecutive blocks of a file that have been written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Extent {
    /// The number of the first within the file, and within the file system.
    pub(crate) logical: u64,
    pub(crate) start: u64,
    pub(crate) blocks: u64,
}

impl Extent {
    pub(crate) fn range(&self) -> Range<u64> {
        self.start..self.start + self.blocks
    }

    /// Its blocks that are among these blocks of the file system.
    pub(crate) fn overlap(&self, blocks: &Range<u64>) -> Option<Range<u64>> {
        Some(self.start.max(blocks.start)..self.range().end.min(blocks.end)).filter(|both| !both.is_empty())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Inode {
    pub(crate) kind: Kind,
    /// Tells files apart that have had the same number.
    pub(crate) generation: u32,
    pub(crate) size: u64,
    /// When its content was last changed. Only equality has a meaning.
    pub(crate) modified: u64,
    pub(crate) is_program: bool,
    /// A digest of its mode, its owner, its extended attributes, and the target of a short link.
    pub(crate) attributes: u64,
    /// Up to its size.
    pub(crate) extents: Vec<Extent>,
    /// The blocks that list its extents, or hold its extended attributes.
    pub(crate) index_blocks: Vec<u64>,
}

impl Inode {
    pub(crate) fn read(volume: &Volume, disk: &ReplayedDisk, number: u32) -> Result<Self, Error> {
        let raw = volume.raw_inode(disk, number)?;
        let mode = le(&raw, 0x0, 2);
        let has_links = le(&raw, 0x1a, 2) > 0;
        let kind = match mode & 0o170_000 {
            _ if !has_links || mode == 0 => return Ok(Self { kind: Kind::Unused, ..Self::default() }),
            0o100_000 => Kind::File,
            0o040_000 => Kind::Folder,
            _ => Kind::Special,
        };
        let size = le(&raw, 0x6c, 4) << 32 | le(&raw, 0x4, 4);
        let pointers = field(&raw, 0x28, 60);
        let has_blocks = kind != Kind::Special || size >= pointers.len() as u64;

        let mut map = BlockMap {
            volume,
            disk,
            end: size.div_ceil(volume.block_bytes()),
            extents: Vec::new(),
            index_blocks: Vec::new(),
        };
        if has_blocks && le(&raw, 0x20, 4) & USES_EXTENTS != 0 {
            map.read_extent_node(pointers, EXTENT_DEPTH_MAX)?;
        } else if has_blocks {
            map.read_pointers(pointers)?;
        }

        let mut attributes = DefaultHasher::new();
        let owner = [0x2, 0x18, 0x78, 0x7a].map(|at| le(&raw, at, 2));
        let extra_fields_end = 0x80 + le(&raw, 0x80, 2) as usize;
        (mode, owner, raw.get(extra_fields_end..), Some(pointers).filter(|_| !has_blocks)).hash(&mut attributes);
        let attribute_block = le(&raw, 0x76, 2) << 32 | le(&raw, 0x68, 4);
        if attribute_block != 0 {
            // Its header counts the inodes that share it.
            map.index_block(attribute_block)?[32..].hash(&mut attributes);
        }

        let nanoseconds = if extra_fields_end >= 0x8c { le(&raw, 0x88, 4) } else { 0 };
        map.extents.shrink_to_fit();
        Ok(Self {
            kind,
            generation: le(&raw, 0x64, 4) as u32,
            size,
            modified: le(&raw, 0x10, 4) << 32 | nanoseconds,
            is_program: mode & 0o111 != 0,
            attributes: attributes.finish(),
            extents: map.extents,
            index_blocks: map.index_blocks,
        })
    }
}

/// Collects the extents of one inode.
struct BlockMap<'a> {
    volume: &'a Volume,
    disk: &'a ReplayedDisk,
    /// The first block beyond the file's size.
    end: u64,
    extents: Vec<Extent>,
    index_blocks: Vec<u64>,
}

impl BlockMap<'_> {
    fn add(&mut self, logical: u64, start: u64, blocks: u64) -> Result<(), Error> {
        let blocks = blocks.min(self.end.saturating_sub(logical)).min(self.volume.device.blocks.saturating_sub(start));
        match self.extents.last_mut() {
            _ if blocks == 0 => {}
            Some(last) if (last.logical + last.blocks, last.start + last.blocks) == (logical, start) => {
                last.blocks += blocks;
            }
            _ => self.extents.push(Extent { logical, start, blocks }),
        }
        Error::check_count(self.extents.len(), "extents in a file", EXTENTS_MAX)
    }

    fn index_block(&mut self, block: u64) -> Result<Vec<u8>, Error> {
        self.index_blocks.push(block);
        Error::check_count(self.index_blocks.len(), "index blocks in a file", INDEX_BLOCKS_MAX)?;
        self.volume.block(self.disk, block)
    }

    fn read_extent_node(&mut self, node: &[u8], depth_max: u64) -> Result<(), Error> {
        let depth = le(node, 6, 2);
        if le(node, 0, 2) != EXTENT_MAGIC || depth > depth_max {
            return Ok(());
        }
        for entry in node.chunks_exact(EXTENT_ENTRY_BYTES).skip(1).take(le(node, 2, 2) as usize) {
            if depth > 0 {
                let child = self.index_block(le(entry, 8, 2) << 32 | le(entry, 4, 4))?;
                self.read_extent_node(&child, depth - 1)?;
            } else if le(entry, 4, 2) <= WRITTEN_BLOCKS_MAX {
                self.add(le(entry, 0, 4), le(entry, 6, 2) << 32 | le(entry, 8, 4), le(entry, 4, 2))?;
            }
        }
        Ok(())
    }

    fn read_pointers(&mut self, pointers: &[u8]) -> Result<(), Error> {
        let mut logical = 0;
        for (index, pointer) in pointers.chunks_exact(4).enumerate() {
            let levels = (index + 1).saturating_sub(DIRECT_POINTERS) as u32;
            self.read_pointer(le(pointer, 0, 4), levels, logical)?;
            logical += self.blocks_below(levels);
        }
        Ok(())
    }

    /// Reads the blocks from `logical` on that a pointer reaches through this many levels of further pointers.
    fn read_pointer(&mut self, block: u64, levels: u32, logical: u64) -> Result<(), Error> {
        if block == 0 || logical >= self.end {
            return Ok(());
        }
        if levels == 0 {
            return self.add(logical, block, 1);
        }
        for (pointer, index) in self.index_block(block)?.chunks_exact(4).zip(0..) {
            self.read_pointer(le(pointer, 0, 4), levels - 1, logical + index * self.blocks_below(levels - 1))?;
        }
        Ok(())
    }

    fn blocks_below(&self, levels: u32) -> u64 {
        (self.volume.block_bytes() / 4).pow(levels)
    }
}
