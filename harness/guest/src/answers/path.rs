//! Parses the output of stat(1) to find whether a path in a guest is a file or a folder.

use super::output::{GuestOutput, expected};
use super::refused::Refused;

/// The format to pass to GNU stat(1), in the C locale.
pub const FORMAT: &str = "%F %a";

/// Maximum size of the answer: a file type and four digits.
const ANSWER_MAX_BYTES: usize = 128;

/// The file type of a path in a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathKind {
    /// A regular file.
    File {
        /// The permission bits for a copy of it: read, write and execute, without setuid, setgid and the sticky bit.
        mode: u32,
    },
    Folder,
    /// Something else, such as a device or a socket.
    Other,
}

/// Reads stat(1)'s answer to [`FORMAT`]: `regular file 644`, `regular empty file 644`, `directory 755`.
pub fn kind(output: &GuestOutput) -> Result<PathKind, Refused> {
    let refused = || expected("the output", "a file type and mode", output.bytes());
    let mut lines = output.lines("the output", ANSWER_MAX_BYTES, 1)?;
    let (kind, mode) = lines.next().and_then(|line| line.rsplit_once(' ')).ok_or_else(refused)?;
    let octal = (1..=4).contains(&mode.len()) && mode.bytes().all(|b| matches!(b, b'0'..=b'7'));
    let mode = u32::from_str_radix(mode, 8).ok().filter(|_| octal).ok_or_else(refused)?;
    match kind {
        "directory" => Ok(PathKind::Folder),
        "regular file" | "regular empty file" => Ok(PathKind::File { mode: mode & 0o777 }),
        "character special file" | "block special file" | "fifo" | "socket" | "symbolic link" => Ok(PathKind::Other),
        _ => Err(refused()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_output_is_parsed() {
        let found = |text: &str| kind(&GuestOutput::from(text.as_bytes().to_vec()));
        assert_eq!(found("regular file 4755\n"), Ok(PathKind::File { mode: 0o755 }));
        assert_eq!(found("regular empty file 644\n"), Ok(PathKind::File { mode: 0o644 }));
        assert_eq!(found("directory 755\n"), Ok(PathKind::Folder));
        assert_eq!(found("character special file 666\n"), Ok(PathKind::Other));
        for bad in [
            "",
            "directory",
            "directory 888",
            "regular file +644",
            "directory 755\nmore",
            "\x1b[2J 644",
            "regular file 77777777777",
            &format!("directory {}755", " ".repeat(200)),
        ] {
            let refused = found(bad).unwrap_err().to_string();
            assert!(refused.starts_with("the output: expected ") && !refused.contains('\x1b'), "{refused}");
        }
    }
}
