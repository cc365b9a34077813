//! Recognises a file's format by its first bytes.

use std::io::{self, BufRead, Read};

use liblzma::stream::{CONCATENATED, Stream};

use super::bytes::{has, le};
use super::error::Fault;

/// How much of a file decides its format. The magic number of btrfs comes last, after 64 KiB.
pub(super) const HEAD_BYTES: u64 = 68 * 1024;

/// The memory that xz may use, which is also zstd's default limit. `xz -9` needs 65 MiB.
const XZ_MEMORY_BYTES: u64 = 128 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Raw,
    Qcow2,
    Compressed(Compression),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

const CONVERT: &str = "convert it: `qemu-img convert -O qcow2 IN OUT`";
const EXTRACT: &str = "extract the disk image from it; a tree of files alone cannot boot";
pub(super) const UNPACK: &str = "unpack it first; one layer of gzip, zstd, xz or bzip2 is supported";
const WHOLE_DISK: &str = "use the build's whole disk image, such as a .wic, .img, .raw or .qcow2 file";

/// Files that are mistaken for disks: the offset of a magic number, that number, a description and a hint.
const OTHERS: [(usize, &[u8], &str, &str); 17] = [
    (0, b"KDMV", "a VMDK image", CONVERT),
    (0, b"# Disk DescriptorFile", "a VMDK descriptor", CONVERT),
    (0, b"vhdxfile", "a VHDX image", CONVERT),
    (0, b"conectix", "a VHD image", CONVERT),
    (64, b"\x7f\x10\xda\xbe", "a VDI image", CONVERT),
    (0, b"QED\0", "a QED image", CONVERT),
    (0, b"\x3a\xff\x26\xed", "an Android sparse image", "convert it: `simg2img IN OUT`"),
    (257, b"ustar", "a tar archive", EXTRACT),
    (0, b"07070", "a cpio archive", EXTRACT),
    (0, b"PK\x03\x04", "a zip archive", EXTRACT),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive", EXTRACT),
    (0, b"\x04\x22\x4d\x18", "lz4 data", UNPACK),
    (0, b"\x89LZO", "lzop data", UNPACK),
    (32769, b"CD001", "an ISO image", "install it to a disk image, and use that"),
    (514, b"HdrS", "a Linux kernel", "set `kernel` to this file, and `disk` to the root file system"),
    (0, b"\x7fELF", "a program", WHOLE_DISK),
    (0, b"version https://git-lfs", "a Git LFS pointer", "fetch the file: `git lfs pull`"),
];

/// The name of ext4 and its predecessors, which share a magic number.
pub(super) const EXT: &str = "ext2/3/4";

/// File systems that a kernel can take as its root: the offset of a magic number, that number and a name.
const FILE_SYSTEMS: [(usize, &[u8], &str); 6] = [
    (0, b"hsqs", "squashfs"),
    (0, b"XFSB", "xfs"),
    (1024, b"\xe2\xe1\xf5\xe0", "erofs"),
    (1024, b"\x10\x20\xf5\xf2", "f2fs"),
    (65600, b"_BHRfS_M", "btrfs"),
    (1080, b"\x53\xef", EXT),
];

/// The format of a file that starts with `head`. Anything that cannot be or hold a disk is refused.
pub(super) fn recognise(head: &[u8]) -> Result<Format, Fault> {
    if head.is_empty() {
        return Err(Fault::Empty);
    }
    if let Some(compression) = Compression::of(head) {
        return Ok(Format::Compressed(compression));
    }
    if head.starts_with(b"QFI\xfb") {
        return Ok(Format::Qcow2);
    }
    if head.starts_with(b"LUKS\xba\xbe") {
        return Err(Fault::Encrypted("LUKS"));
    }
    if let Some(&(.., found, hint)) = OTHERS.iter().find(|(at, magic, ..)| has(head, *at, magic)) {
        return Err(Fault::Unsupported { found, hint });
    }
    if has_boot_sector(head) || file_system(head).is_some() {
        return Ok(Format::Raw);
    }
    let found = if head.iter().all(|byte| *byte == 0) {
        "zeros where a partition table or file system should be"
    } else {
        "neither a partition table nor a file system"
    };
    Err(Fault::Unsupported { found, hint: WHOLE_DISK })
}

/// Whether the first sector is an MBR, or the boot sector of a file system.
pub(super) fn has_boot_sector(head: &[u8]) -> bool {
    has(head, 510, b"\x55\xaa")
}

/// The file system that starts with `head`.
pub(super) fn file_system(head: &[u8]) -> Option<&'static str> {
    FILE_SYSTEMS.iter().find(|(at, magic, _)| has(head, *at, magic)).map(|(.., name)| *name)
}

impl Compression {
    pub(super) fn of(head: &[u8]) -> Option<Self> {
        match head {
            [0x1f, 0x8b, 8, ..] => Some(Self::Gzip),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Self::Zstd),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Some(Self::Bzip2),
            // pzstd starts with a skippable frame.
            _ if le(head, 0, 4) >> 4 == 0x0184_d2a5 => Some(Self::Zstd),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::Xz => "xz",
            Self::Bzip2 => "bzip2",
        }
    }

    /// A reader of all streams in `packed`. Parallel compressors write many.
    pub(super) fn decoder<'a>(self, packed: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(packed)),
            Self::Zstd => Box::new(zstd::Decoder::with_buffer(packed)?),
            Self::Xz => {
                let stream = Stream::new_stream_decoder(XZ_MEMORY_BYTES, CONCATENATED)?;
                Box::new(liblzma::bufread::XzDecoder::new_stream(packed, stream))
            }
            Self::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(packed)),
        })
    }

    /// The first bytes that `packed` unpacks to.
    pub(super) fn head(self, packed: impl Read) -> Result<Vec<u8>, Fault> {
        let mut head = Vec::new();
        let read = self.decoder(io::BufReader::new(packed))?.take(HEAD_BYTES).read_to_end(&mut head);
        read.map(|_| head).map_err(|error| self.fault(error))
    }

    /// What an error of the decoder says about the file.
    pub(super) fn fault(self, error: io::Error) -> Fault {
        let name = self.name();
        if error.raw_os_error().is_some() {
            Fault::Read(error)
        } else if error.kind() == io::ErrorKind::UnexpectedEof {
            Fault::Truncated(format!("its {name} stream ends early"))
        } else if error.to_string().contains("memory") {
            // The zstd crate passes on only the text of an error.
            Fault::WindowTooLarge(name)
        } else {
            Fault::Damaged(format!("invalid {name} stream: {error}"))
        }
    }
}
