//! Turns a disk file into a sparse raw image.

use std::fs::File;
use std::io::{BufReader, Read};
use std::os::unix::fs::FileExt as _;

use camino::{Utf8Path, Utf8PathBuf};

use super::bytes::read_at;
use super::contents::Contents;
use super::error::Fault;
use super::format::{self, Compression, Format, HEAD_BYTES};
use super::job::{Job, Limits};
use super::qcow2;
use super::source::Source;
use crate::error::Error;
use crate::file_system;
use crate::sparse::{BLOCK, ZEROS};

const DOING: &str = "unpacking";

/// How much is written between two looks at the free space.
const SPACE_CHECK_MIB: u64 = 16;

/// Finds the file's format, and refuses what can be refused without reading all of it.
pub(super) fn examine(source: &Source, job: &Job) -> Result<Format, Fault> {
    check_size(source.size(), job.limits)?;
    let head = read_at(&source.file, 0, HEAD_BYTES)?;
    let format = format::recognise(&head)?;
    match format {
        Format::Raw => Contents::read(&source.file).map(|_| format),
        Format::Qcow2 => qcow2::Header::parse(&head, job.limits).map(|_| format),
        Format::Compressed(compression) => inner_format(source, compression, job).map(|_| format),
    }
}

pub(super) fn check_size(bytes: u64, limits: Limits) -> Result<(), Fault> {
    if bytes > limits.disk_bytes {
        return Err(Fault::TooLarge { gib: bytes.div_ceil(1 << 30), max_gib: limits.disk_bytes >> 30 });
    }
    Ok(())
}

pub(super) fn check_unpacked(bytes: u64, limits: Limits) -> Result<(), Fault> {
    if bytes > limits.unpacked_bytes {
        return Err(Fault::UnpacksTooLarge { max_gib: limits.unpacked_bytes >> 30 });
    }
    Ok(())
}

/// The format of what a compressed file holds: raw or qcow2.
fn inner_format(source: &Source, compression: Compression, job: &Job) -> Result<Format, Fault> {
    let head = compression.head(source.reader(job, None))?;
    match format::recognise(&head)? {
        Format::Raw => Ok(Format::Raw),
        Format::Qcow2 => qcow2::Header::parse(&head, job.limits).map(|_| Format::Qcow2),
        Format::Compressed(_) => {
            Err(Fault::Unsupported { found: "data that is compressed twice", hint: format::UNPACK })
        }
    }
}

/// Writes the disk in `source` to the new file `to`. May leave scratch files beside it.
pub(super) fn unpack(source: &Source, format: Format, to: &Utf8Path, job: &Job) -> Result<File, Fault> {
    let mut out = Output::create(to, job.limits)?;
    let size = match format {
        Format::Raw => {
            source.for_each_block(job, DOING, |offset, block| out.write(offset, block))?;
            source.size()
        }
        Format::Qcow2 => qcow2::convert(&source.file, &mut out, job)?,
        Format::Compressed(compression) if inner_format(source, compression, job)? == Format::Raw => {
            decompress(source, compression, &mut out, job)?
        }
        // A qcow2 file cannot be read as a stream.
        Format::Compressed(compression) => {
            let mut scratch = Output::create(&to.with_extension("qcow2"), job.limits)?;
            let size = decompress(source, compression, &mut scratch, job)?;
            qcow2::convert(&scratch.finish(size)?, &mut out, job)?
        }
    };
    out.finish(size)
}

/// Returns the unpacked size.
fn decompress(source: &Source, compression: Compression, out: &mut Output, job: &Job) -> Result<u64, Fault> {
    let mut decoder = compression.decoder(BufReader::with_capacity(BLOCK, source.reader(job, Some(DOING))))?;
    let (mut block, mut size) = (Vec::with_capacity(BLOCK), 0);
    loop {
        // A few bytes of the file can unpack to gigabytes.
        job.check_wanted()?;
        block.clear();
        let read = decoder.by_ref().take(BLOCK as u64).read_to_end(&mut block);
        if read.map_err(|error| compression.fault(error))? == 0 {
            return Ok(size);
        }
        check_unpacked(size + block.len() as u64, job.limits)?;
        out.write(size, &block)?;
        size += block.len() as u64;
    }
}

/// A new file in which zeros become holes, and which never fills its file system.
pub(super) struct Output {
    file: File,
    path: Utf8PathBuf,
    spare_mib: u64,
    /// How many bytes may be written before the next look at the free space.
    allowance: u64,
}

impl Output {
    fn create(path: &Utf8Path, limits: Limits) -> Result<Self, Fault> {
        let file = File::create_new(path).map_err(Error::io("create", path))?;
        Ok(Self { file, path: path.to_owned(), spare_mib: limits.spare_mib, allowance: 0 })
    }

    /// Writes a part of the file that has not been written before.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Fault> {
        for (number, block) in bytes.chunks(BLOCK).enumerate() {
            if *block == ZEROS[..block.len()] {
                continue;
            }
            // However small a write is, it may take a whole block of the file system.
            let cost = block.len().next_multiple_of(4096) as u64;
            if self.allowance < cost {
                self.check_space()?;
                self.allowance = SPACE_CHECK_MIB << 20;
            }
            self.allowance -= cost;
            let written = self.file.write_all_at(block, offset + (number * BLOCK) as u64);
            written.map_err(Error::io("write", &self.path))?;
        }
        Ok(())
    }

    fn check_space(&self) -> Result<(), Fault> {
        let free_mib = file_system::free_mib(&self.path)?;
        if free_mib < self.spare_mib.saturating_add(SPACE_CHECK_MIB) {
            return Err(Fault::NoSpace { free_mib });
        }
        Ok(())
    }

    fn finish(self, size: u64) -> Result<File, Fault> {
        self.file.set_len(size).map_err(Error::io("write", &self.path))?;
        Ok(self.file)
    }
}
