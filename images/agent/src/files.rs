//! Work on files that a small BusyBox cannot do: its `sync FILE` syncs everything, and its `grep` cannot find zeros.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// How many blank files are listed for each path that is searched.
pub const BLANK_FILES_MAX: usize = 1000;
const CHUNK_BYTES: usize = 64 * 1024;

/// Writes one file or folder to its disk.
///
/// # Errors
/// It cannot be opened or synced.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(|error| about(path, &error))
}

/// Searches a file or folder for regular files that have changed since `since_s`, and are empty or all zeros. Prints
/// the time of the change, the size and the path of each. Lock files are left out, and only `root` may be a link.
///
/// # Errors
/// Returns the first error, after it has searched all else. A file that does not exist, or no longer does, is none.
pub fn list_blank(root: &Path, since_s: i64, output: &mut impl Write) -> io::Result<()> {
    let mut search = Search { since_s, output, pending: vec![root.to_owned()], found: 0 };
    let mut first_error = None;
    while search.found < BLANK_FILES_MAX
        && let Some(path) = search.pending.pop()
    {
        let metadata = if path == root { path.metadata() } else { path.symlink_metadata() };
        match metadata.and_then(|metadata| search.visit(&path, &metadata)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                first_error.get_or_insert_with(|| about(&path, &error));
            }
            _ => {}
        }
    }
    first_error.map_or(Ok(()), Err)
}

struct Search<'a, W> {
    since_s: i64,
    output: &'a mut W,
    pending: Vec<PathBuf>,
    found: usize,
}

impl<W: Write> Search<'_, W> {
    fn visit(&mut self, path: &Path, metadata: &Metadata) -> io::Result<()> {
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                self.pending.push(entry?.path());
            }
            return Ok(());
        }

        let name = path.as_os_str().as_bytes();
        let is_wanted = !name.ends_with(b"lock") && !name.contains(&b'\n');
        if metadata.is_file() && is_wanted && metadata.ctime() >= self.since_s && is_blank(path)? {
            self.found += 1;
            writeln!(self.output, "{} {} {}", metadata.ctime(), metadata.len(), path.display())?;
        }
        Ok(())
    }
}

fn is_blank(path: &Path) -> io::Result<bool> {
    let mut file = File::open(path)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let length = file.read(&mut chunk)?;
        if length == 0 {
            return Ok(true);
        }
        if chunk[..length].iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
}

fn about(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_itself_is_synced() {
        sync(&std::env::current_exe().unwrap()).unwrap();
        // sync(2) cannot fail, but fsync(2) does on a file that has no disk.
        let error = sync(Path::new("/proc/uptime")).unwrap_err();
        assert_eq!(error.to_string(), "/proc/uptime: Invalid argument (os error 22)");
    }
}
