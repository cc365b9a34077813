//! Opens files inside a folder without allowing a path to escape it.

use std::fs::File;
use std::io::{self, Read as _};

use camino::Utf8Path;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

/// Maximum size in bytes of a file that a recipe or another document of a checkout refers to.
pub const MAX_NAMED_BYTES: u64 = 64 << 20;

/// Opens a regular file inside a folder for reading. Rejects absolute paths, and any `..` or symlink that leaves the
/// folder (openat2(2), `RESOLVE_BENEATH`). The kernel checks the path while opening it, so there is no race. Does not
/// block on a named pipe.
///
/// # Errors
/// Returns the OS error, or `CrossesDevices` with an explanation if the path leaves the folder.
pub fn open_beneath(folder: &Utf8Path, path: &Utf8Path) -> io::Result<File> {
    let here = if folder.as_str().is_empty() { Utf8Path::new(".") } else { folder };
    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let io_error = |kind, message: String| io::Error::new(kind, message);
    let open = |folder: File| {
        // During a concurrent rename anywhere on the host, the kernel cannot safely resolve `..` and returns EAGAIN.
        let mut tries = (0..100).map(|_| openat2(&folder, path.as_std_path(), how));
        Ok(tries.find(|tried| !matches!(tried, Err(Errno::EAGAIN))).unwrap_or(Err(Errno::EAGAIN))?)
    };
    let opened = File::open(here).and_then(open);
    let file = match opened {
        Ok(file) => File::from(file),
        Err(error) if error.raw_os_error() == Some(Errno::EXDEV as i32) => {
            return Err(io_error(io::ErrorKind::CrossesDevices, format!("the path leads outside {here}")));
        }
        Err(error) if error.raw_os_error() == Some(Errno::ENOSYS as i32) => {
            return Err(io_error(io::ErrorKind::Unsupported, "openat2(2) is required (Linux 5.6 or later)".to_owned()));
        }
        Err(error) => return Err(error),
    };
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io_error(io::ErrorKind::InvalidInput, "not a regular file".to_owned()))
    }
}

/// Reads a file inside a folder, resolved as by [`open_beneath`].
///
/// # Errors
/// Fails like [`open_beneath`], and if the file is larger than [`MAX_NAMED_BYTES`].
pub fn read_beneath(folder: &Utf8Path, path: &Utf8Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    open_beneath(folder, path)?.take(MAX_NAMED_BYTES + 1).read_to_end(&mut content)?;
    if content.len() as u64 > MAX_NAMED_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("the file is larger than {MAX_NAMED_BYTES} bytes"),
        ));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_cannot_escape_the_folder() {
        let dir = tempfile::tempdir().unwrap();
        let base = Utf8Path::from_path(dir.path()).unwrap();
        let folder = base.join("folder");
        std::fs::create_dir_all(folder.join("sub")).unwrap();
        std::fs::write(base.join("outside"), "secret").unwrap();
        std::fs::write(folder.join("sub/inside"), "text").unwrap();
        for (link, to) in [("out", "../outside"), ("root", "/etc/passwd"), ("up", ".."), ("in", "sub/inside")] {
            std::os::unix::fs::symlink(to, folder.join(link)).unwrap();
        }
        nix::unistd::mkfifo(folder.join("pipe").as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for path in ["sub/inside", "./sub/../sub/inside", "in"] {
            assert_eq!(read_beneath(&folder, path.into()).unwrap(), b"text", "{path}");
        }
        let absolute = folder.join("sub/inside");
        for path in ["../outside", "/etc/passwd", "out", "root", "up/outside", "sub/../../outside", absolute.as_str()] {
            let error = read_beneath(&folder, path.into()).unwrap_err();
            assert!(error.to_string().contains("the path leads outside"), "{path}: {error}");
        }
        for path in ["pipe", "sub"] {
            assert!(
                read_beneath(&folder, path.into()).unwrap_err().to_string().contains("not a regular file"),
                "{path}"
            );
        }
        let large = std::fs::File::create(folder.join("large")).unwrap();
        large.set_len(MAX_NAMED_BYTES + 1).unwrap();
        assert!(read_beneath(&folder, "large".into()).unwrap_err().to_string().contains("larger than 67108864 bytes"));
    }
}
