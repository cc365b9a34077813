//! Finds the default EFI loaders in a FAT file system. Short names are enough for that.
//!
//! Every read has a fixed limit, so a chain of clusters that loops does no harm.

use std::fs::File;
use std::io;

use super::bytes::{le, read_at};

/// How much of a folder is searched: 4096 entries.
const FOLDER_MAX_BYTES: u64 = 128 * 1024;
/// How much of a loader is read.
const LOADER_HEAD_BYTES: u64 = 4096;
const LOADERS_MAX: usize = 16;

// Attributes of an entry. The parts of a long name count as labels.
const LABEL: u8 = 0x08;
const FOLDER: u8 = 0x10;

/// The name and first bytes of each `EFI/BOOT/BOOT*.EFI` in the file system at `start`; none if it is not FAT.
pub(super) fn default_loaders(file: &File, start: u64) -> io::Result<Vec<(String, Vec<u8>)>> {
    let Some(volume) = Volume::parse(file, start, &read_at(file, start, 512)?) else { return Ok(Vec::new()) };
    let mut folder = volume.root()?;
    for name in ["EFI", "BOOT"] {
        let found = volume.entries(&folder).find(|entry| entry.is_folder && entry.name == name);
        let Some(entry) = found else { return Ok(Vec::new()) };
        folder = volume.read_chain(entry.cluster, FOLDER_MAX_BYTES)?;
    }
    volume
        .entries(&folder)
        .filter(|entry| !entry.is_folder && entry.name.starts_with("BOOT") && entry.name.ends_with(".EFI"))
        .take(LOADERS_MAX)
        .map(|entry| Ok((entry.name, volume.read_chain(entry.cluster, LOADER_HEAD_BYTES)?)))
        .collect()
}

struct Entry {
    name: String,
    is_folder: bool,
    cluster: u64,
}

/// The layout of a file system. Offsets count from the start of the disk.
struct Volume<'a> {
    file: &'a File,
    /// The width of an entry in the allocation table: 12, 16 or 32.
    bits: u64,
    table_at: u64,
    /// The root folder of FAT12 and FAT16 reaches from here to the data.
    root_at: u64,
    root_cluster: u64,
    data_at: u64,
    cluster_bytes: u64,
    clusters: u64,
}

impl<'a> Volume<'a> {
    fn parse(file: &'a File, start: u64, boot: &[u8]) -> Option<Self> {
        let (sector, per_cluster, reserved, tables) =
            (le(boot, 11, 2), le(boot, 13, 1), le(boot, 14, 2), le(boot, 16, 1));
        if !matches!(sector, 512 | 1024 | 2048 | 4096) || !per_cluster.is_power_of_two() || reserved * tables == 0 {
            return None;
        }
        // Each of these has a field of 32 bits that counts if the one of 16 bits is zero.
        let either = |short, long| if le(boot, short, 2) == 0 { le(boot, long, 4) } else { le(boot, short, 2) };
        let (sectors, table_sectors) = (either(19, 32), either(22, 36));
        let root = reserved + tables * table_sectors;
        let data = root + (le(boot, 17, 2) * 32).div_ceil(sector);
        let clusters = sectors.checked_sub(data)? / per_cluster;
        let bits = match (le(boot, 22, 2), clusters) {
            (0, _) => 32,
            (_, ..4085) => 12,
            _ => 16,
        };
        Some(Self {
            file,
            bits,
            table_at: start + reserved * sector,
            root_at: start + root * sector,
            root_cluster: le(boot, 44, 4),
            data_at: start + data * sector,
            cluster_bytes: per_cluster * sector,
            clusters,
        })
    }

    fn root(&self) -> io::Result<Vec<u8>> {
        match self.bits {
            32 => self.read_chain(self.root_cluster, FOLDER_MAX_BYTES),
            _ => read_at(self.file, self.root_at, (self.data_at - self.root_at).min(FOLDER_MAX_BYTES)),
        }
    }

    /// At most `max_bytes` of the file or folder that starts in `cluster`.
    fn read_chain(&self, mut cluster: u64, max_bytes: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for _ in 0..max_bytes.div_ceil(self.cluster_bytes) {
            if !(2..self.clusters + 2).contains(&cluster) {
                break;
            }
            let at = self.data_at + (cluster - 2) * self.cluster_bytes;
            bytes.extend(read_at(self.file, at, self.cluster_bytes.min(max_bytes))?);
            let bit = cluster * self.bits;
            let entry = le(&read_at(self.file, self.table_at + bit / 8, 4)?, 0, 4) >> (bit % 8);
            cluster = entry & ((1 << self.bits.min(28)) - 1);
        }
        Ok(bytes)
    }

    fn entries(&self, folder: &[u8]) -> impl Iterator<Item = Entry> {
        let text = |bytes: &[u8]| -> String {
            let shown = |byte: &u8| if byte.is_ascii_graphic() { char::from(byte.to_ascii_uppercase()) } else { '?' };
            bytes.trim_ascii_end().iter().map(shown).collect()
        };
        let used = folder.chunks_exact(32).take_while(|entry| entry[0] != 0);
        used.filter(|entry| entry[0] != 0xe5 && entry[11] & LABEL == 0).map(move |entry| {
            let (stem, extension) = (text(&entry[..8]), text(&entry[8..11]));
            let high = if self.bits == 32 { le(entry, 20, 2) } else { 0 };
            Entry {
                name: if extension.is_empty() { stem } else { format!("{stem}.{extension}") },
                is_folder: entry[11] & FOLDER != 0,
                cluster: high << 16 | le(entry, 26, 2),
            }
        })
    }
}
