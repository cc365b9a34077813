//! Reads the current state of a qcow2 file. The format is described in QEMU's `docs/interop/qcow2.txt`.
//!
//! `qemu-img convert` is no substitute: it takes the missing end of a truncated file for zeros, and has no limits.

use std::fs::File;
use std::io::Read as _;

use super::bytes::{be, read_at};
use super::error::Fault;
use super::job::{Job, Limits};
use super::unpack::{Output, check_size, check_unpacked};
use crate::sparse::next_data;

// The incompatible features. With the first, only reference counts are out of date.
const DIRTY: u64 = 1;
const CORRUPT: u64 = 2;
const DATA_FILE: u64 = 4;
const COMPRESSION_TYPE: u64 = 8;
const SUBCLUSTERS: u64 = 16;

// The parts of a table's entry.
const OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u64 = 1 << 62;
const READS_AS_ZEROS: u64 = 1;

/// The largest first-level table, as in QEMU.
const L1_MAX_ENTRIES: u64 = 4 << 20;

pub(super) struct Header {
    size: u64,
    cluster_bits: u64,
    l1_offset: u64,
    has_subclusters: bool,
    is_zstd: bool,
}

fn damaged(what: &str) -> Fault {
    Fault::Damaged(what.to_owned())
}

fn truncated() -> Fault {
    Fault::Truncated("its qcow2 tables refer to data beyond its end".to_owned())
}

impl Header {
    /// Reads the header, and refuses a file that is not complete in itself.
    pub(super) fn parse(head: &[u8], limits: Limits) -> Result<Self, Fault> {
        let unsupported = |found| Fault::Unsupported { found, hint: "convert it: `qemu-img convert -O raw IN OUT`" };
        if head.len() < 512 {
            return Err(Fault::Truncated("it ends within its qcow2 header".to_owned()));
        }
        let features = match be(head, 4, 4) {
            2 => 0,
            3 => be(head, 72, 8),
            _ => return Err(unsupported("another version of qcow")),
        };
        if be(head, 8, 8) != 0 {
            return Err(Fault::NamesFile("a backing file"));
        }
        if features & DATA_FILE != 0 {
            return Err(Fault::NamesFile("an external data file"));
        }
        if be(head, 32, 4) != 0 {
            return Err(Fault::Encrypted("qcow2"));
        }
        if features & CORRUPT != 0 {
            return Err(damaged("QEMU has marked it as corrupt"));
        }
        let compression = if features & COMPRESSION_TYPE == 0 { 0 } else { be(head, 104, 1) };
        if features & !(DIRTY | COMPRESSION_TYPE | SUBCLUSTERS) != 0 || compression > 1 {
            return Err(unsupported("qcow2 with unknown features"));
        }
        let header = Self {
            size: be(head, 24, 8),
            cluster_bits: be(head, 20, 4),
            l1_offset: be(head, 40, 8),
            has_subclusters: features & SUBCLUSTERS != 0,
            is_zstd: compression == 1,
        };
        check_size(header.size, limits)?;
        if !(9..=21).contains(&header.cluster_bits) || header.l1_entries() > be(head, 36, 4).min(L1_MAX_ENTRIES) {
            return Err(damaged("invalid sizes in its qcow2 header"));
        }
        Ok(header)
    }

    fn cluster_bytes(&self) -> u64 {
        1 << self.cluster_bits
    }

    fn l2_entry_bytes(&self) -> u64 {
        if self.has_subclusters { 16 } else { 8 }
    }

    /// How much of the disk one second-level table covers.
    fn l2_span(&self) -> u64 {
        self.cluster_bytes() / self.l2_entry_bytes() * self.cluster_bytes()
    }

    fn l1_entries(&self) -> u64 {
        self.size.div_ceil(self.l2_span())
    }
}

/// Writes the disk in `file` to `out`, and returns its size.
pub(super) fn convert(file: &File, out: &mut Output, job: &Job) -> Result<u64, Fault> {
    let header = Header::parse(&read_at(file, 0, 512)?, job.limits)?;
    let file_bytes = file.metadata()?.len();
    let mut reader = Reader { file, file_bytes, header: &header, used_bytes: 0, unpacked_bytes: 0 };
    let l1 = reader.read(header.l1_offset, header.l1_entries() * 8)?;
    for (number, entry) in l1.chunks_exact(8).enumerate() {
        let table = be(entry, 0, 8) & OFFSET;
        if table == 0 {
            continue;
        }
        reader.count_cluster(table)?;
        let l2 = reader.read(table, header.cluster_bytes())?;
        let offsets = (number as u64 * header.l2_span()..header.size).step_by(header.cluster_bytes() as usize);
        for (offset, entry) in offsets.zip(l2.chunks_exact(header.l2_entry_bytes() as usize)) {
            job.advance("converting", offset, header.size)?;
            reader.copy_cluster(entry, offset, out, job.limits)?;
        }
    }
    Ok(header.size)
}

struct Reader<'a> {
    file: &'a File,
    file_bytes: u64,
    header: &'a Header,
    /// The size of the tables and uncompressed clusters so far.
    used_bytes: u64,
    /// What the compressed clusters so far have unpacked to.
    unpacked_bytes: u64,
}

impl Reader<'_> {
    fn check_within(&self, at: u64, len: u64) -> Result<(), Fault> {
        if at.saturating_add(len) > self.file_bytes { Err(truncated()) } else { Ok(()) }
    }

    fn read(&self, at: u64, len: u64) -> Result<Vec<u8>, Fault> {
        self.check_within(at, len)?;
        Ok(read_at(self.file, at, len)?)
    }

    /// Each cluster is used once, so all of them fit into the file. This bounds the work by the file's size.
    fn count_cluster(&mut self, at: u64) -> Result<(), Fault> {
        self.check_within(at, 1)?;
        self.used_bytes += self.header.cluster_bytes();
        if self.used_bytes > self.file_bytes || !at.is_multiple_of(self.header.cluster_bytes()) {
            return Err(damaged("its qcow2 clusters overlap"));
        }
        Ok(())
    }

    /// Copies the cluster of a second-level `entry` to `offset`.
    fn copy_cluster(&mut self, entry: &[u8], offset: u64, out: &mut Output, limits: Limits) -> Result<(), Fault> {
        let (descriptor, cluster_bytes) = (be(entry, 0, 8), self.header.cluster_bytes());
        let wanted = cluster_bytes.min(self.header.size - offset);
        if descriptor & COMPRESSED != 0 {
            self.unpacked_bytes += cluster_bytes;
            check_unpacked(self.unpacked_bytes, limits)?;
            return out.write(offset, &self.decompress(descriptor)?[..wanted as usize]);
        }
        let at = descriptor & OFFSET;
        if at == 0 || descriptor & READS_AS_ZEROS != 0 {
            return Ok(());
        }
        self.count_cluster(at)?;
        // One bit for each part of the cluster that has data.
        let (parts, with_data) = if self.header.has_subclusters { (32, be(entry, 12, 4)) } else { (1, 1) };
        let part_bytes = cluster_bytes / parts;
        for start in (0..parts).filter(|part| with_data >> part & 1 != 0).map(|part| part * part_bytes) {
            let len = part_bytes.min(wanted.saturating_sub(start));
            self.check_within(at + start, len)?;
            // The clusters of a preallocated file are mostly holes.
            if next_data(self.file, at + start)?.is_some_and(|data| data < at + start + len) {
                out.write(offset + start, &self.read(at + start, len)?)?;
            }
        }
        Ok(())
    }

    fn decompress(&self, descriptor: u64) -> Result<Vec<u8>, Fault> {
        let offset_bits = 62 - (self.header.cluster_bits - 8);
        let at = descriptor & ((1 << offset_bits) - 1);
        let sectors = ((descriptor & (COMPRESSED - 1)) >> offset_bits) + 1;
        // The length is rounded up to a sector, where the file need not be.
        let len = sectors * 512 - at % 512;
        let packed = read_at(self.file, at, len)?;
        let mut cluster = vec![0; self.header.cluster_bytes() as usize];
        let unpacked = if self.header.is_zstd {
            zstd::Decoder::with_buffer(packed.as_slice()).and_then(|mut decoder| decoder.read_exact(&mut cluster))
        } else {
            flate2::bufread::DeflateDecoder::new(packed.as_slice()).read_exact(&mut cluster)
        };
        match unpacked {
            Ok(()) => Ok(cluster),
            Err(_) if (packed.len() as u64) < len => Err(truncated()),
            Err(error) => Err(Fault::Damaged(format!("invalid compressed qcow2 cluster: {error}"))),
        }
    }
}
