//! File helpers: reading documents, opening files inside a folder, and removing trees without following symlinks.

mod beneath;
mod document;
pub mod folder;
pub mod tarball;

use std::fs::File;
use std::io::{self, Read as _};

use camino::{Utf8Path, Utf8PathBuf};
use sha2::{Digest as _, Sha256};

pub use beneath::{MAX_NAMED_BYTES, open_beneath, read_beneath};
pub use document::{checkout_of, read_document, yaml_name};

/// An operation on one of the harness's own files or folders failed.
#[derive(Debug, thiserror::Error)]
#[error("could not {doing} {path}: {source}")]
pub struct FileError {
    pub doing: &'static str,
    pub path: Utf8PathBuf,
    pub source: io::Error,
}

impl FileError {
    /// An adapter for `map_err`.
    pub fn of<E: From<Self>>(doing: &'static str, path: impl Into<Utf8PathBuf>) -> impl FnOnce(io::Error) -> E {
        let path = path.into();
        move |source| Self { doing, path, source }.into()
    }
}

/// SHA-256 of a file's content, hexadecimal.
pub fn sha256_file(path: &Utf8Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0u8; 256 * 1024];
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok(crate::text::hex(&hash.finalize()));
        }
        hash.update(&buffer[..read]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_sha256() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("abc");
        std::fs::write(&path, "abc").unwrap();
        // FIPS 180-2, appendix B.1.
        assert_eq!(sha256_file(&path).unwrap(), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
