//! Writes cpio archives in the format that the kernel unpacks ("newc":
//! Documentation/driver-api/early-userspace/buffer-format).

/// Type bits of a regular file in `st_mode`.
const S_IFREG: u32 = 0o100_000;
/// Type bits of a folder.
const S_IFDIR: u32 = 0o040_000;
/// Type bits of a symbolic link.
const S_IFLNK: u32 = 0o120_000;

/// An archive in memory. Everything in it belongs to root and has modification time 0.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    bytes: Vec<u8>,
    inode: u32,
}

impl Archive {
    /// Adds a folder. A folder must be added before its contents.
    pub(crate) fn folder(&mut self, path: &str) {
        self.entry(path, S_IFDIR | 0o755, &[]);
    }
    pub(crate) fn file(&mut self, path: &str, mode: u32, content: &[u8]) {
        self.entry(path, S_IFREG | mode, content);
    }
    pub(crate) fn link(&mut self, path: &str, target: &str) {
        self.entry(path, S_IFLNK | 0o777, target.as_bytes());
    }

    /// Ends the archive and returns it.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.entry("TRAILER!!!", 0, &[]);
        self.bytes
    }

    fn entry(&mut self, path: &str, mode: u32, content: &[u8]) {
        self.inode += 1;
        let links = if mode & S_IFDIR == S_IFDIR && mode & S_IFREG != S_IFREG { 2 } else { 1 };
        // ino mode uid gid nlink mtime filesize devmajor devminor rdevmajor rdevminor namesize check
        let fields = [self.inode, mode, 0, 0, links, 0, content.len() as u32, 0, 0, 0, 0, path.len() as u32 + 1, 0];
        self.bytes.extend(b"070701");
        for field in fields {
            self.bytes.extend(format!("{field:08X}").bytes());
        }
        self.bytes.extend(path.bytes());
        self.bytes.push(0);
        self.pad();
        self.bytes.extend(content);
        self.pad();
    }

    fn pad(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_the_documented_form() {
        let mut archive = Archive::default();
        archive.folder("bin");
        archive.file("init", 0o755, b"abc");
        archive.link("bin/sh", "busybox");
        let bytes = archive.finish();
        assert_eq!(bytes.len() % 4, 0);
        let text = String::from_utf8_lossy(&bytes);
        let bin = "07070100000001000041ED000000000000000000000002000000000000000000000000\
                   00000000000000000000000000000004";
        assert!(text.starts_with(bin), "{text}");
        let init = "07070100000002000081ED00000000000000000000000100000000000000030000000000000000\
                    000000000000000000000005";
        assert!(text.contains(init), "{text}");
        assert!(text.contains("0000A1FF"), "{text}");
        assert!(text.contains("TRAILER!!!"));
    }
}
