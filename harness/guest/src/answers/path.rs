//! Finds out whether a path in a guest is a file or a folder.

use super::output::{GuestOutput, expected};
use super::refused::Refused;
use crate::quote;

/// The command whose output [`kind`] reads. Buildroot has no stat(1).
#[must_use]
pub fn command(path: &str) -> String {
    format!("exec ls -ldL -- {}", quote(path))
}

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

/// Reads the type and the permissions with which the output of [`command`] begins: `-rw-r--r--`.
pub fn kind(output: &GuestOutput) -> Result<PathKind, Refused> {
    let refused = || expected("the output", "a file type and mode", output.bytes());
    let Some([kind, permissions @ ..]) = output.bytes().first_chunk::<10>() else { return Err(refused()) };
    let mut mode = 0;
    for permission in permissions {
        // `s` and `t` stand in the place of `x`, and their capitals in the place of `-`.
        let bit = match permission {
            b'r' | b'w' | b'x' | b's' | b't' => 1,
            b'-' | b'S' | b'T' => 0,
            _ => return Err(refused()),
        };
        mode = (mode << 1) | bit;
    }
    match kind {
        b'd' => Ok(PathKind::Folder),
        b'-' => Ok(PathKind::File { mode }),
        b'b' | b'c' | b'l' | b'p' | b's' => Ok(PathKind::Other),
        _ => Err(refused()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_and_the_mode_are_parsed() {
        let found = |text: &str| kind(&GuestOutput::from(text.as_bytes().to_vec()));
        assert_eq!(found("-rwsr-xr-x 1 root root 7 Jan  1 00:00 a\n"), Ok(PathKind::File { mode: 0o755 }));
        assert_eq!(found("-rw-r-Sr--. 1 root root 0 Jan  1 00:00 two\nlines\n"), Ok(PathKind::File { mode: 0o644 }));
        assert_eq!(found("drwxrwxrwt 2 root root 40 Jan  1 00:00 /tmp\n"), Ok(PathKind::Folder));
        assert_eq!(found("crw-rw-rw- 1 root root 1, 3 Jan  1 00:00 /dev/null\n"), Ok(PathKind::Other));
        for bad in ["", "drwx", "directory 755", "?rw-r--r-- a", "\x1b[2J-rw-r--r--"] {
            let refused = found(bad).unwrap_err().to_string();
            assert!(refused.starts_with("the output: expected ") && !refused.contains('\x1b'), "{refused}");
        }
    }
}
