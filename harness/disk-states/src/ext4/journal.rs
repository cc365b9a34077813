//! Follows the journal (jbd2), and knows which blocks a replay would replace. Its numbers are big-endian.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use super::Device;
use super::inode::Extent;
use crate::replayed::ReplayedDisk;
use crate::{Error, be};

const MAGIC: [u8; 4] = [0xc0, 0x3b, 0x39, 0x98];
const HEADER_BYTES: usize = 12;
const UUID_BYTES: usize = 16;
/// Four times the largest journal that `mkfs.ext4` makes by default.
const BLOCKS_MAX: usize = 1 << 20;

// The types of blocks.
const DESCRIPTOR: u64 = 1;
const COMMIT: u64 = 2;
const REVOKE: u64 = 5;

// The incompatible features.
const HAS_REVOKES: u64 = 0x1;
const IS_64_BIT: u64 = 0x2;
const ASYNC_COMMIT: u64 = 0x4;
const CHECKSUM_V2: u64 = 0x8;
const CHECKSUM_V3: u64 = 0x10;

// The flags of a tag in a descriptor.
const ESCAPED: u64 = 0x1;
const SAME_UUID: u64 = 0x2;
const LAST_TAG: u64 = 0x8;

/// The journal's own superblock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Header {
    /// The journal's blocks that hold transactions, in a ring.
    ring: Range<u64>,
    /// The oldest transaction that would be replayed. Its block is 0 if there is none.
    oldest: Position,
    features: u64,
}

/// Where a transaction begins, and the sequence number that it must have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Position {
    block: u64,
    sequence: u32,
}

/// The copy of a block in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BlockCopy {
    at: Position,
    /// Whether it began with the journal's magic number, which was then cleared.
    is_escaped: bool,
}

#[derive(Default)]
struct Transaction {
    copies: Vec<(u64, BlockCopy)>,
    revoked: Vec<u64>,
    next: Position,
}

pub(super) struct Journal {
    device: Device,
    extents: Vec<Extent>,
    header: Header,
    /// The first transaction that is not committed yet.
    next: Position,
    /// The latest committed copy of each block.
    copies: HashMap<u64, BlockCopy>,
}

impl Header {
    fn parse(block: &[u8]) -> Result<Self, Error> {
        let ring = be(block, 0x14, 4)..be(block, 0x10, 4);
        let oldest = Position { block: be(block, 0x1c, 4), sequence: be(block, 0x18, 4) as u32 };
        let features = be(block, 0x28, 4);
        if !block.starts_with(&MAGIC) || ring.start == 0 || ring.is_empty() {
            return Err(Error::Unreadable("its journal is invalid"));
        }
        Error::check_count(ring.end as usize, "blocks in its journal", BLOCKS_MAX)?;
        if features & ASYNC_COMMIT != 0 {
            return Err(Error::Unreadable("it is mounted with journal_async_commit"));
        }
        if features & !(HAS_REVOKES | IS_64_BIT | CHECKSUM_V2 | CHECKSUM_V3) != 0 {
            return Err(Error::Unreadable("its journal has an unknown feature"));
        }
        Ok(Self { ring, oldest, features })
    }

    fn has(&self, features: u64) -> bool {
        self.features & features != 0
    }

    fn after(&self, block: u64) -> u64 {
        if block + 1 >= self.ring.end { self.ring.start } else { block + 1 }
    }

    /// The blocks that a descriptor announces, each with whether its copy is escaped.
    fn tags(&self, descriptor: &[u8]) -> Vec<(u64, bool)> {
        let tag_bytes = match self.has(CHECKSUM_V3) {
            true => 16,
            false => 8 + 2 * usize::from(self.has(CHECKSUM_V2)) + 4 * usize::from(self.has(IS_64_BIT)),
        };
        let checksum_bytes = 4 * usize::from(self.has(CHECKSUM_V2 | CHECKSUM_V3));

        let mut tags = Vec::new();
        let mut at = HEADER_BYTES;
        while at + tag_bytes <= descriptor.len() - checksum_bytes {
            let flags = be(descriptor, at + 6, 2);
            let high = if self.has(IS_64_BIT) { be(descriptor, at + 8, 4) } else { 0 };
            tags.push((high << 32 | be(descriptor, at, 4), flags & ESCAPED != 0));
            if flags & LAST_TAG != 0 {
                break;
            }
            at += if flags & SAME_UUID != 0 { tag_bytes } else { tag_bytes + UUID_BYTES };
        }
        tags
    }

    /// The blocks whose earlier copies must not be replayed.
    fn revoked<'a>(&self, block: &'a [u8]) -> impl Iterator<Item = u64> + 'a {
        let used = (be(block, HEADER_BYTES, 4) as usize).min(block.len());
        let record_bytes = if self.has(IS_64_BIT) { 8 } else { 4 };
        let records = block.get(HEADER_BYTES + 4..used).unwrap_or_default();
        records.chunks_exact(record_bytes).map(|record| be(record, 0, record.len()))
    }
}

impl Journal {
    /// A journal that has not been read yet.
    pub(super) fn new(device: Device, extents: Vec<Extent>) -> Self {
        Self { device, extents, header: Header::default(), next: Position::default(), copies: HashMap::new() }
    }

    pub(super) fn overlaps(&self, blocks: &Range<u64>) -> bool {
        self.extents.iter().any(|extent| extent.overlap(blocks).is_some())
    }

    /// What a replay would write to a block; `None` if it would leave it alone.
    pub(super) fn read(&self, disk: &ReplayedDisk, block: u64) -> Option<Result<Vec<u8>, Error>> {
        let copy = self.copies.get(&block)?;
        let unescaped = |mut bytes: Vec<u8>| {
            if copy.is_escaped {
                bytes[..MAGIC.len()].copy_from_slice(&MAGIC);
            }
            bytes
        };
        Some(self.own_block(disk, copy.at.block).map(unescaped))
    }

    fn own_block(&self, disk: &ReplayedDisk, index: u64) -> Result<Vec<u8>, Error> {
        let following = self.extents.partition_point(|extent| extent.logical <= index);
        let extent = self.extents[..following].last().filter(|extent| index - extent.logical < extent.blocks);
        let extent = extent.ok_or(Error::Unreadable("its journal is invalid"))?;
        self.device.read(disk, extent.start + (index - extent.logical))
    }

    /// Reads what has been committed since the last call. Returns the blocks whose copy has come, changed or gone.
    pub(super) fn update(&mut self, disk: &ReplayedDisk) -> Result<BTreeSet<u64>, Error> {
        let header = Header::parse(&self.own_block(disk, 0)?)?;
        if header == self.header {
            return self.read_commits(disk);
        }

        // The kernel has written older transactions to their places, and has dropped them.
        let before = std::mem::take(&mut self.copies);
        self.next = header.oldest;
        self.header = header;
        let mut changed = self.read_commits(disk)?;
        changed.extend(before.keys());
        changed.retain(|block| before.get(block) != self.copies.get(block));
        Ok(changed)
    }

    fn read_commits(&mut self, disk: &ReplayedDisk) -> Result<BTreeSet<u64>, Error> {
        let mut changed = BTreeSet::new();
        // Each block is read at most once, since every transaction needs a higher sequence number.
        while let Some(Transaction { copies, revoked, next }) = self.next_transaction(disk)? {
            for (block, copy) in copies {
                changed.insert(block);
                self.copies.insert(block, copy);
            }
            changed.extend(revoked.into_iter().filter(|block| self.copies.remove(block).is_some()));
            Error::check_count(self.copies.len().max(changed.len()), "blocks in its journal", BLOCKS_MAX)?;
            self.next = next;
        }
        Ok(changed)
    }

    /// `None` unless the next transaction has been committed.
    fn next_transaction(&self, disk: &ReplayedDisk) -> Result<Option<Transaction>, Error> {
        let Position { mut block, sequence } = self.next;
        let mut transaction = Transaction::default();
        let mut own_blocks = 0;
        while self.header.ring.contains(&block) && own_blocks + transaction.copies.len() < self.header.ring.end as usize
        {
            let bytes = self.own_block(disk, block)?;
            if !bytes.starts_with(&MAGIC) || be(&bytes, 8, 4) != u64::from(sequence) {
                break;
            }
            own_blocks += 1;
            block = self.header.after(block);

            match be(&bytes, 4, 4) {
                DESCRIPTOR => {
                    for (target, is_escaped) in self.header.tags(&bytes) {
                        transaction.copies.push((target, BlockCopy { at: Position { block, sequence }, is_escaped }));
                        block = self.header.after(block);
                    }
                }
                REVOKE => transaction.revoked.extend(self.header.revoked(&bytes)),
                COMMIT => {
                    transaction.next = Position { block, sequence: sequence.wrapping_add(1) };
                    return Ok(Some(transaction));
                }
                _ => break,
            }
            Error::check_count(transaction.revoked.len(), "blocks in its journal", BLOCKS_MAX)?;
        }
        Ok(None)
    }
}
