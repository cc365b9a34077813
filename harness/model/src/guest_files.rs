//! Files that the harness puts into guests.

use camino::Utf8PathBuf;
use sha2::{Digest, Sha256};
use support::text::hex;

/// Length of a seed's identifier in hexadecimal digits.
const ID_LEN: usize = 16;

/// A file on this host that is copied into an image, owned by root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestFile {
    /// The file on this host.
    pub path: Utf8PathBuf,
    /// SHA-256 of its content, hexadecimal.
    pub sha256: String,
    /// Its absolute path in the guest.
    pub guest_path: String,
    pub mode: u32,
}

/// One file of a seed. Owner and group are root; links are not supported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedFile {
    /// Absolute path in the guest.
    pub path: String,
    /// Permission bits, such as `0o600`.
    pub mode: u32,
    pub content: Vec<u8>,
}

/// Identifier of a seed: the first 16 hexadecimal digits of a SHA-256 over path, mode and content of every file, in the
/// order of their paths (so the order of `files` does not matter).
pub fn seed_id(files: &[SeedFile]) -> String {
    let mut sorted: Vec<&SeedFile> = files.iter().collect();
    sorted.sort_by(|a, b| a.path.cmp(&b.path));
    let mut hash = Sha256::new();
    for file in sorted {
        // The lengths are hashed, too, so that different lists of files never give the same bytes.
        hash.update((file.path.len() as u64).to_le_bytes());
        hash.update(file.path.as_bytes());
        hash.update(file.mode.to_le_bytes());
        hash.update((file.content.len() as u64).to_le_bytes());
        hash.update(&file.content);
    }
    let mut digits = hex(&hash.finalize());
    digits.truncate(ID_LEN);
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, mode: u32, content: &str) -> SeedFile {
        SeedFile { path: path.to_owned(), mode, content: content.as_bytes().to_vec() }
    }

    #[test]
    fn the_id_depends_on_everything_but_the_order() {
        let a = file("/etc/hostname", 0o644, "server-1\n");
        let b = file("/etc/machine-id", 0o444, "0123\n");
        let base = seed_id(&[a.clone(), b.clone()]);
        assert_eq!(base.len(), 16);
        assert_eq!(base, seed_id(&[b.clone(), a.clone()]));
        assert_ne!(base, seed_id(&[a.clone(), file("/etc/machine-id", 0o444, "0124\n")]));
        assert_ne!(base, seed_id(&[a.clone(), file("/etc/machine-id", 0o644, "0123\n")]));
        assert_ne!(base, seed_id(&[a, file("/etc/machine-ie", 0o444, "0123\n")]));
    }
}
