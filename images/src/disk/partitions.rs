//! Partition tables: MBR and GPT, as in chapter 5 of the UEFI specification.

use std::ops::Range;

use super::bytes::{ReadAt, has, le, read_at};
use super::error::Fault;
use super::format::{HEAD_BYTES, has_boot_sector};

/// How many partitions are looked into.
const PARTITIONS_MAX: usize = 128;
const SECTOR: u64 = 512;
const GPT_MAGIC: &[u8] = b"EFI PART";
/// The type of the MBR partition that announces a GPT.
const PROTECTIVE: u8 = 0xee;
/// The largest array of GPT entries that is read. The usual one has 16 KiB.
const ENTRIES_MAX_BYTES: u64 = 1 << 20;

/// A partition of a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    /// From 1, as in `/dev/vda1`.
    pub number: usize,
    /// Its name in a GPT, with `?` for all but printable ASCII. It may be empty.
    pub name: String,
    /// Where it lies on the disk.
    pub bytes: Range<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    /// The first [`PARTITIONS_MAX`].
    pub(super) partitions: Vec<Partition>,
    /// The size that the disk must have.
    pub(super) needed_bytes: u64,
}

impl Table {
    fn add(&mut self, number: usize, name: String, first_sector: u64, last_sector: u64) {
        let bytes = first_sector.saturating_mul(SECTOR)..last_sector.saturating_add(1).saturating_mul(SECTOR);
        if self.partitions.len() < PARTITIONS_MAX {
            self.partitions.push(Partition { number, name, bytes });
        }
        self.require(last_sector);
    }

    fn require(&mut self, sector: u64) {
        self.needed_bytes = self.needed_bytes.max(sector.saturating_add(1).saturating_mul(SECTOR));
    }
}

/// The partitions of a raw disk; none if it has no valid table.
#[must_use]
pub fn partitions_of(file: &dyn ReadAt) -> Vec<Partition> {
    let head = read_at(file, 0, HEAD_BYTES).ok().filter(|head| has_boot_sector(head));
    head.and_then(|head| read(file, &head).ok()).unwrap_or_default().partitions
}

/// The offsets at which a file system may start on a disk with these partitions.
#[must_use]
pub fn volume_starts(partitions: &[Partition]) -> Vec<u64> {
    let mut starts: Vec<u64> = partitions.iter().map(|partition| partition.bytes.start).collect();
    starts.sort_unstable();
    starts.dedup();
    if starts.is_empty() { vec![0] } else { starts }
}

/// The table of a disk that starts with the boot sector in `head`. It is empty if the sector belongs to a file system.
pub(super) fn read(file: &dyn ReadAt, head: &[u8]) -> Result<Table, Fault> {
    let entries = || head.get(446..510).unwrap_or_default().chunks_exact(16);
    let mut table = Table::default();
    if entries().any(|entry| !matches!(entry[0], 0 | 0x80)) {
        return Ok(table);
    }
    if entries().any(|entry| entry[4] == PROTECTIVE) {
        return read_gpt(file, head);
    }
    for (entry, number) in entries().zip(1..) {
        let (first, sectors) = (le(entry, 8, 4), le(entry, 12, 4));
        if entry[4] != 0 && sectors != 0 {
            table.add(number, String::new(), first, first + sectors - 1);
        }
    }
    Ok(table)
}

fn read_gpt(file: &dyn ReadAt, head: &[u8]) -> Result<Table, Fault> {
    let sectors = file.size()? / SECTOR;
    // Like firmware, take the copy in the last sector if the first is damaged.
    for sector in [1, sectors.saturating_sub(1)] {
        if let Some(table) = gpt_at(file, sector)? {
            return Ok(table);
        }
    }
    Err(if has(head, 4096, GPT_MAGIC) {
        Fault::Unsupported { found: "a disk with sectors of 4096 bytes", hint: "build it with sectors of 512 bytes" }
    } else if sectors < 34 {
        Fault::Truncated("it ends within its partition table".to_owned())
    } else {
        Fault::Damaged("both copies of its GPT are invalid".to_owned())
    })
}

/// The table whose header is in this sector, if its checksums are right.
fn gpt_at(file: &dyn ReadAt, sector: u64) -> Result<Option<Table>, Fault> {
    let mut header = read_at(file, sector * SECTOR, SECTOR)?;
    let (header_bytes, checksum) = (le(&header, 12, 4) as usize, le(&header, 16, 4));
    if !header.starts_with(GPT_MAGIC) || !(92..=header.len()).contains(&header_bytes) {
        return Ok(None);
    }
    header[16..20].fill(0);
    let (count, entry_bytes) = (le(&header, 80, 4), le(&header, 84, 4));
    let is_intact = u64::from(crc32fast::hash(&header[..header_bytes])) == checksum;
    if !is_intact || entry_bytes < 128 || count * entry_bytes > ENTRIES_MAX_BYTES {
        return Ok(None);
    }
    let entries = read_at(file, le(&header, 72, 8).saturating_mul(SECTOR), count * entry_bytes)?;
    if u64::from(crc32fast::hash(&entries)) != le(&header, 88, 4) {
        return Ok(None);
    }
    let mut table = Table::default();
    // The other copy of the header, and the last sector that partitions may use.
    table.require(le(&header, 32, 8).max(le(&header, 48, 8)));
    let numbered = entries.chunks_exact(entry_bytes as usize).zip(1..);
    for (entry, number) in numbered.filter(|(entry, _)| entry[..16] != [0; 16]) {
        table.add(number, name_in(entry), le(entry, 32, 8), le(entry, 40, 8));
    }
    Ok(Some(table))
}

/// The name in an entry of a GPT, where it is in UTF-16.
fn name_in(entry: &[u8]) -> String {
    let units = entry[56..128].chunks_exact(2).map(|unit| le(unit, 0, 2)).take_while(|unit| *unit != 0);
    let printable = |unit| u8::try_from(unit).ok().filter(|byte| (b' '..=b'~').contains(byte));
    units.map(|unit| printable(unit).map_or('?', char::from)).collect()
}
