//! Writes seeds: the files that differ from node to node, as a plain tar on a read-only disk.

use std::io::Write;

use camino::Utf8Path;
use model::contract::SEED_ID_PATH;
use model::guest_files::SeedFile;
use support::files::FileError;

use crate::build::append;

/// Upper bound of a seed's content in bytes; a seed holds only configuration.
const MAX_CONTENT_BYTES: usize = 16 * 1024 * 1024;

/// Why a seed was not written.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    #[error("seed file path {path:?} {reason}")]
    Path { path: String, reason: &'static str },
    #[error("the seed is too large: expected at most {MAX_CONTENT_BYTES} bytes, found {bytes}")]
    TooLarge { bytes: usize },
    #[error("{0}")]
    Write(#[from] FileError),
}

/// Writes `files` as a tar to `path`. The last file is [`SEED_ID_PATH`], containing `id`: if that file exists in the
/// guest, so do all the others.
///
/// The size is a multiple of 512, as a disk's must be. Modification times are 0: the same files give the same bytes.
pub fn write(files: &[SeedFile], id: &str, path: &Utf8Path) -> Result<(), SeedError> {
    check(files)?;
    let wrap = |source| SeedError::Write(FileError { doing: "write seed", path: path.to_owned(), source });
    let mut tar = tar::Builder::new(std::io::BufWriter::new(std::fs::File::create(path).map_err(wrap)?));
    let mark = SeedFile { path: SEED_ID_PATH.to_owned(), mode: 0o644, content: format!("{id}\n").into_bytes() };
    for file in files.iter().chain(std::iter::once(&mark)) {
        let content = file.content.as_slice();
        append(&mut tar, &file.path, file.mode & 0o7777, content.len() as u64, content).map_err(wrap)?;
    }
    // Two zero blocks end the archive, so its size is a multiple of 512 by construction.
    let mut out = tar.into_inner().map_err(wrap)?;
    out.flush().map_err(wrap)
}

fn check(files: &[SeedFile]) -> Result<(), SeedError> {
    let bytes = files.iter().map(|file| file.content.len()).sum();
    if bytes > MAX_CONTENT_BYTES {
        return Err(SeedError::TooLarge { bytes });
    }
    let mut seen = std::collections::BTreeSet::new();
    for file in files {
        let reason = if !file.path.starts_with('/') || file.path.ends_with('/') {
            Some("is not an absolute file path")
        } else if file.path.split('/').skip(1).any(|part| matches!(part, "" | "." | "..")) {
            Some("has an empty, '.' or '..' component")
        } else if file.path == SEED_ID_PATH {
            Some("is reserved for the seed's identifier")
        } else if !seen.insert(file.path.as_str()) {
            Some("occurs twice")
        } else {
            None
        };
        if let Some(reason) = reason {
            return Err(SeedError::Path { path: file.path.clone(), reason });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    fn file(path: &str, mode: u32, content: &str) -> SeedFile {
        SeedFile { path: path.to_owned(), mode, content: content.as_bytes().to_vec() }
    }

    #[test]
    fn files_round_trip_through_the_tar() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("seed.tar");
        let long = format!("/etc/{}/{}", "d".repeat(90), "f".repeat(90));
        let files =
            vec![file("/etc/hostname", 0o644, "server-1\n"), file(&long, 0o600, "x"), file("/root/empty", 0o640, "")];
        write(&files, "0123456789abcdef", &path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().len() % 512, 0);

        let mut found = Vec::new();
        let mut archive = tar::Archive::new(std::fs::File::open(&path).unwrap());
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut content = Vec::new();
            entry.read_to_end(&mut content).unwrap();
            assert_eq!((entry.header().uid().unwrap(), entry.header().gid().unwrap()), (0, 0));
            let path = format!("/{}", entry.path().unwrap().display());
            found.push(SeedFile { path, mode: entry.header().mode().unwrap(), content });
        }
        let mut expected = files;
        expected.push(file(SEED_ID_PATH, 0o644, "0123456789abcdef\n"));
        assert_eq!(found, expected);
    }

    #[test]
    fn the_same_files_give_the_same_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let dir = Utf8Path::from_path(dir.path()).unwrap();
        let files = [file("/etc/hostname", 0o644, "a")];
        write(&files, "1", &dir.join("a")).unwrap();
        write(&files, "1", &dir.join("b")).unwrap();
        assert_eq!(std::fs::read(dir.join("a")).unwrap(), std::fs::read(dir.join("b")).unwrap());
    }

    #[test]
    fn paths_that_leave_the_root_are_refused() {
        for path in ["etc/hostname", "/etc/../etc/x", "/etc//x", "/etc/", "/", "/etc/harness/seed"] {
            let error = check(&[file(path, 0o644, "")]).unwrap_err();
            assert!(matches!(error, SeedError::Path { .. }), "{path}: {error}");
        }
        let twice = [file("/a", 0o644, ""), file("/a", 0o600, "")];
        assert!(check(&twice).unwrap_err().to_string().contains("occurs twice"));
    }

    #[test]
    fn a_path_that_cannot_be_written_is_named() {
        let error = write(&[], "1", Utf8Path::new("/nonexistent/seed.tar")).unwrap_err().to_string();
        assert!(error.contains("/nonexistent/seed.tar"), "{error}");
    }
}
