//! Digests and copies of sparse files, such as disk images and the RAM of guests. Their holes are never read.

use std::fs::File;
use std::os::unix::fs::FileExt;

use camino::Utf8Path;
use crc32fast::Hasher;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use sha2::{Digest, Sha256};

use crate::hex;

/// Size of a block in bytes.
pub(crate) const BLOCK: usize = 64 * 1024;
pub(crate) static ZEROS: [u8; BLOCK] = [0; BLOCK];

/// The digest of the image at `path`, hexadecimal.
///
/// It is the SHA-256 of the offset (8 bytes, little endian) and the bytes of every 64 KiB block that is not all zeros, followed by
/// the image's size (8 bytes). It does not depend on which zeros are holes, so a copy has the same digest.
pub(crate) fn digest(path: &Utf8Path) -> std::io::Result<String> {
    digest_with(&File::open(path)?, |_| Ok(()))
}

/// Like [`digest`]. `progress` is called with the offset of each block; an error from it cancels the work.
pub(crate) fn digest_with(file: &File, progress: impl Fn(u64) -> std::io::Result<()>) -> std::io::Result<String> {
    let mut hash = Sha256::new();
    let size = for_each_block(file, |offset, block| {
        hash.update(offset.to_le_bytes());
        hash.update(block);
        progress(offset)
    })?;
    hash.update(size.to_le_bytes());
    Ok(hex(&hash.finalize()))
}

/// The ordinary CRC-32 of the file at `path`.
pub(crate) fn crc32(path: &Utf8Path) -> std::io::Result<u32> {
    let (mut crc, mut end) = (0, 0);
    let size = for_each_block(&File::open(path)?, |offset, block| {
        let mut hasher = Hasher::new_with_initial(append_zeros(crc, offset - end));
        hasher.update(block);
        (crc, end) = (hasher.finalize(), offset + block.len() as u64);
        Ok(())
    })?;
    Ok(append_zeros(crc, size.saturating_sub(end)))
}

/// The CRC-32 of data that has this one, followed by `count` zeros. Zeros only shift the register, which is the inverse of the CRC.
fn append_zeros(crc: u32, count: u64) -> u32 {
    let mut register = Hasher::new_with_initial(!crc);
    register.combine(&Hasher::new_with_initial_len(0, count));
    !register.finalize()
}

/// Copies a file to a new one, in which blocks of zeros are holes.
pub fn copy(from: &File, to: &Utf8Path) -> std::io::Result<()> {
    let to = File::create_new(to)?;
    let size = for_each_block(from, |offset, block| to.write_all_at(block, offset))?;
    to.set_len(size)
}

/// Calls `visit` with the offset and the bytes of each block that is not all zeros, in order. Returns the file's size.
fn for_each_block(file: &File, mut visit: impl FnMut(u64, &[u8]) -> std::io::Result<()>) -> std::io::Result<u64> {
    let size = file.metadata()?.len();
    let mut block = vec![0u8; BLOCK];
    let mut offset = 0;
    while offset < size {
        let Some(data) = next_data(file, offset)?.filter(|data| *data < size) else { break };
        // A run of data may begin within a block: the block is what counts.
        offset = data - data % BLOCK as u64;
        let len = BLOCK.min((size - offset) as usize);
        file.read_exact_at(&mut block[..len], offset)?;
        if block[..len] != ZEROS[..len] {
            visit(offset, &block[..len])?;
        }
        offset += len as u64;
    }
    Ok(size)
}

/// Where data begins at or after `offset`; `None` where only a hole is left.
pub(crate) fn next_data(file: &File, offset: u64) -> std::io::Result<Option<u64>> {
    let from = i64::try_from(offset).map_err(|_| std::io::Error::from(std::io::ErrorKind::FileTooLarge))?;
    match lseek(file, from, Whence::SeekData) {
        Ok(at) => Ok(Some(at.unsigned_abs())),
        Err(Errno::ENXIO) => Ok(None),
        // The file system does not support holes, so everything is data.
        Err(Errno::EINVAL) => Ok(Some(offset)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use camino::Utf8PathBuf;

    fn image(dir: &tempfile::TempDir, name: &str, size: u64, parts: &[(u64, &[u8])]) -> Utf8PathBuf {
        let path = Utf8Path::from_path(dir.path()).unwrap().join(name);
        let file = File::create(&path).unwrap();
        file.set_len(size).unwrap();
        for (offset, bytes) in parts {
            file.write_all_at(bytes, *offset).unwrap();
        }
        path
    }

    #[test]
    fn holes_and_zeros_are_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let size = 10 * BLOCK as u64 + 5;
        let zeros = vec![0u8; 3 * BLOCK];
        let holes = image(&dir, "a", size, &[(7 * BLOCK as u64 + 9, b"x")]);
        let written = image(&dir, "b", size, &[(BLOCK as u64, &zeros), (7 * BLOCK as u64 + 9, b"x")]);
        assert_eq!(digest(&holes).unwrap(), digest(&written).unwrap());
    }

    #[test]
    fn the_crc_and_a_copy_are_those_of_all_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let (block, zeros) = (BLOCK as u64, vec![0u8; 2 * BLOCK]);
        let files = [
            (0, &[][..] as &[(u64, &[u8])]),
            (3 * block, &[]),
            (5, &[(0, b"hello")]),
            (9 * block + 7, &[(block - 1, b"ab"), (3 * block, &zeros), (6 * block, b"c")]),
            (4 * block + 1, &[(4 * block, b"z")]),
        ];
        for (number, (size, parts)) in files.into_iter().enumerate() {
            let path = image(&dir, &number.to_string(), size, parts);
            let bytes = std::fs::read(&path).unwrap();
            assert_eq!(crc32(&path).unwrap(), crc32fast::hash(&bytes), "file {number}");
            let copied = path.with_extension("copy");
            copy(&File::open(&path).unwrap(), &copied).unwrap();
            assert!(std::fs::read(&copied).unwrap() == bytes, "file {number}");
        }
    }

    #[test]
    fn place_content_and_size_all_count() {
        let dir = tempfile::tempdir().unwrap();
        let size = 10 * BLOCK as u64;
        let base = digest(&image(&dir, "a", size, &[(9, b"x")])).unwrap();
        assert_ne!(base, digest(&image(&dir, "b", size, &[(10, b"x")])).unwrap());
        assert_ne!(base, digest(&image(&dir, "c", size, &[(9, b"y")])).unwrap());
        assert_ne!(base, digest(&image(&dir, "d", size + 1, &[(9, b"x")])).unwrap());
        assert_ne!(base, digest(&image(&dir, "e", size, &[(9, b"x"), (size - 1, b"x")])).unwrap());
    }
}
