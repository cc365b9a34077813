//! Writes a file that the user has named.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::NamedTempFile;

/// A user-named output file that is being written.
pub(in crate::cli) enum OutFile {
    /// A temporary file, renamed when complete so that readers see either the old file or the new one.
    New(NamedTempFile),
    /// A pipe, a device or an output stream of this process, which is written in place.
    InPlace(File),
}

impl OutFile {
    /// Opens the file for writing. Opening a pipe blocks until it has a reader.
    pub(in crate::cli) fn open(path: &Path) -> io::Result<Self> {
        // `/dev/stdout` may resolve to a regular file, but must still not be replaced.
        let is_output = fs::read_link(path).is_ok_and(|to| to.starts_with("/proc"));
        if is_output || fs::metadata(path).is_ok_and(|meta| !meta.is_file()) {
            return File::options().append(true).open(path).map(Self::InPlace);
        }
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        NamedTempFile::new_in(folder).map(Self::New)
    }

    pub(in crate::cli) fn file(&self) -> &File {
        match self {
            Self::New(file) => file.as_file(),
            Self::InPlace(file) => file,
        }
    }

    /// Sets the permissions of a new file and renames it to `path`.
    pub(in crate::cli) fn finish(self, path: &Path, mode: u32) -> io::Result<()> {
        if let Self::New(file) = self {
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.persist(path)?;
        }
        Ok(())
    }
}

/// Writes `text` to a user-named file.
pub(in crate::cli) fn write(path: &Path, mode: u32, text: &str) -> io::Result<()> {
    let out = OutFile::open(path)?;
    out.file().write_all(text.as_bytes())?;
    out.finish(path, mode)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn a_file_is_replaced_and_an_output_of_this_process_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let (path, stdout) = (folder.path().join("file"), folder.path().join("stdout"));
        for text in ["old", "new"] {
            write(&path, 0o644, text).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o644);
        // Simulate a shell that redirects standard output to a file.
        let redirected = File::create(&path).unwrap();
        std::os::unix::fs::symlink(format!("/proc/self/fd/{}", redirected.as_raw_fd()), &stdout).unwrap();
        write(&stdout, 0o644, "output").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "output");
        assert!(stdout.is_symlink() && folder.path().read_dir().unwrap().count() == 2);
    }
}
