//! Detects the type of a file from its first bytes. The name is ignored: a `.log` can be gzip, and a `.gz` can be text.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use support::files::tarball::{Compression, is_tar};

/// Number of bytes inspected. The tar magic is at offset 257.
pub(super) const HEAD_BYTES: usize = 8 << 10;

/// Percentage of NUL bytes at which a file counts as binary. Console logs and journal exports have some, as does a log
/// from a machine that lost power.
const NUL_PCT: usize = 30;

/// Percentage of other control characters at which a file counts as binary. Random data has 10, and a console that
/// draws boxes and moves its cursor has 2.
const CONTROL_PCT: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileType {
    /// Lines, in whatever encoding.
    Text,
    /// UTF-16 text without a byte order mark. The flag is `true` for little-endian.
    BareUtf16(bool),
    /// A page that was saved in place of a log, or of an archive.
    WebPage,
    Empty,
    /// RFC 1952, one or more members.
    Gzip,
    /// RFC 8878, one or more frames.
    Zstd,
    Zip,
    /// A POSIX or GNU tar archive.
    Tar,
    /// Not a log, or a log in an unsupported format: a description, and a workaround if there is one.
    Other(&'static str, Option<&'static str>),
}

const MAGICS: [(&[u8], FileType); 15] = [
    (b"PK\x03\x04", FileType::Zip),
    (b"PK\x05\x06", FileType::Zip),
    (b"\xfd7zXZ\x00", FileType::Other("xz-compressed", Some("xz -dc FILE | harness diagnose -"))),
    (b"BZh", FileType::Other("bzip2-compressed", Some("bzip2 -dc FILE | harness diagnose -"))),
    (b"\x04\x22\x4d\x18", FileType::Other("lz4-compressed", Some("lz4 -dc FILE | harness diagnose -"))),
    (b"7z\xbc\xaf\x27\x1c", FileType::Other("a 7z archive", Some("unpack it and pass the folder instead"))),
    (b"LPKSHHRH", FileType::Other("a binary journal", Some("journalctl --file FILE -o export | harness diagnose -"))),
    (b"\x7fELF", FileType::Other("an executable", None)),
    (b"QFI\xfb", FileType::Other("a disk image", None)),
    (b"SQLite format 3\x00", FileType::Other("an SQLite database", None)),
    (b"\x89PNG", FileType::Other("an image file", None)),
    (b"\xff\xd8\xff", FileType::Other("an image file", None)),
    (b"%PDF-", FileType::Other("a PDF document", None)),
    (b"!<arch>\n", FileType::Other("a library or Debian package", None)),
    (b"hsqs", FileType::Other("a squashfs image", None)),
];

/// The start of a web page. As a log line, it would indicate that a page was downloaded instead of a program.
const PAGE_BEGINNING: &str = "<!doctype";

/// Detects the type of a file that starts with `head`.
pub(super) fn of(head: &[u8]) -> FileType {
    if head.is_empty() {
        return FileType::Empty;
    }
    if let Some((_, form)) = MAGICS.iter().find(|(magic, _)| head.starts_with(magic)) {
        return *form;
    }
    let text = head.strip_prefix("\u{feff}".as_bytes()).unwrap_or(head).trim_ascii_start();
    if text.get(..PAGE_BEGINNING.len()).is_some_and(|start| start.eq_ignore_ascii_case(PAGE_BEGINNING.as_bytes())) {
        return FileType::WebPage;
    }
    match Compression::of(head) {
        Some(Compression::Gzip) => return FileType::Gzip,
        Some(Compression::Zstd) => return FileType::Zstd,
        None if is_tar(head) => return FileType::Tar,
        None => {}
    }
    let utf16 = head.starts_with(b"\xff\xfe") || head.starts_with(b"\xfe\xff");
    // Western text in UTF-16 has a NUL in every other byte, and only there.
    let nuls_at = |odd: usize| head.iter().skip(odd).step_by(2).filter(|&&byte| byte == 0).count();
    let (even, odd) = (nuls_at(0), nuls_at(1));
    let (few, most) = (head.len() / 64, head.len() / 2 - head.len() / 16);
    if !utf16 && head.len() >= 16 && even.max(odd) >= most && even.min(odd) <= few {
        return FileType::BareUtf16(odd > even);
    }
    let nuls = even + odd;
    let is_control = |byte: &&u8| matches!(**byte, 0x01..=0x06 | 0x0e..=0x1a | 0x1c..=0x1f | 0x7f);
    let controls = head.iter().filter(is_control).count();
    let binary = nuls * 100 >= head.len() * NUL_PCT || (head.len() >= 64 && controls * 100 >= head.len() * CONTROL_PCT);
    if !utf16 && binary && !looks_like_export(head) {
        return FileType::Other("binary", None);
    }
    FileType::Text
}

/// Reads the first bytes of a file without moving its position.
pub(super) fn head_of_file(file: &File) -> io::Result<Vec<u8>> {
    let mut head = vec![0; HEAD_BYTES];
    let mut held = 0;
    while held < head.len() {
        match file.read_at(&mut head[held..], held as u64) {
            Ok(0) => break,
            Ok(count) => held += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    head.truncate(held);
    Ok(head)
}

/// `journalctl -o export` gives lengths of messages in eight bytes, most of them zero.
fn looks_like_export(head: &[u8]) -> bool {
    head.starts_with(b"__CURSOR=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_types_are_detected_by_their_first_bytes() {
        let mut tar = vec![b'a'; 512];
        tar[257..262].copy_from_slice(b"ustar");
        let mut console = b"[    0.0] Linux version\n".repeat(20);
        console.extend([0; 8]);
        let bare: Vec<u8> = "leaderelection lost\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
        // All byte values are equally frequent.
        let noise: Vec<u8> = (0..512_u32).map(|n| u8::try_from(n * 167 % 256).unwrap_or(0)).collect();
        let drawn =
            "\u{1b}[2J\u{1b}[1;1H\u{7}\u{8}  GNU GRUB  \u{e}lqqk\u{f}\r\n[ OK ] Started x\r\n".repeat(9).into_bytes();
        let cases: [(&[u8], &str); 18] = [
            (b"\xef\xbb\xbf\r\n<!DOCTYPE html>\n<title>Sign in</title>", "WebPage"),
            (b"a\n<!DOCTYPE html>", "Text"),
            (&noise, "Other(\"binary\", None)"),
            (&drawn, "Text"),
            (&bare, "BareUtf16(false)"),
            (b"", "Empty"),
            (b"x", "Text"),
            (b"\x1f\x8b\x08", "Gzip"),
            (b"\x28\xb5\x2f\xfd\x00", "Zstd"),
            (b"\x51\x2a\x4d\x18\x00", "Zstd"),
            (b"PK\x03\x04", "Zip"),
            (&tar, "Tar"),
            (b"\xff\xfeh\x00i\x00", "Text"),
            (
                b"LPKSHHRH\x00",
                "Other(\"a binary journal\", Some(\"journalctl --file FILE -o export | harness diagnose -\"))",
            ),
            (&[0; 1024], "Other(\"binary\", None)"),
            (&console, "Text"),
            (b"__CURSOR=s\nMESSAGE\n\x05\0\0\0\0\0\0\0hello\n", "Text"),
            (b"\xe9t\xe9 latin-1", "Text"),
        ];
        for (head, want) in cases {
            assert_eq!(format!("{:?}", of(head)), want, "{head:?}");
        }
    }
}
