//! Detects duplicate files, whose lines would otherwise count twice.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::FileExt as _;

use sha2::{Digest as _, Sha256};

use super::BUFFER_BYTES;
use super::file_type::HEAD_BYTES;

/// Maximum number of files kept open for lazy hashing, which only happens if another file has the same size and start.
/// Further files are hashed immediately.
const OPEN_MAX: usize = 64;

/// The larger files read so far, keyed by a hash of their size and start. Files are only hashed in full if their keys
/// match.
pub(super) struct SeenFiles {
    files: HashMap<u64, Vec<SeenFile>>,
    count: usize,
    count_max: usize,
    open: usize,
}

struct SeenFile {
    name: String,
    content: Content,
}

enum Content {
    Open(File),
    Hashed([u8; 32]),
}

impl SeenFiles {
    /// Remembers up to this many files.
    pub(super) fn new(count_max: usize) -> Self {
        Self { files: HashMap::new(), count: 0, count_max, open: 0 }
    }

    /// Returns the name of an earlier file with the same content, or else remembers this one. Small files are not
    /// compared, since two nodes may log the same few lines. Nor are files that cannot be reread.
    pub(super) fn find_duplicate(&mut self, name: &str, file: &File, head: &[u8]) -> Option<String> {
        let bytes = file.metadata().map_or(0, |metadata| metadata.len());
        if bytes <= HEAD_BYTES as u64 {
            return None;
        }
        let mut hasher = DefaultHasher::new();
        (bytes, head).hash(&mut hasher);
        let alike = self.files.entry(hasher.finish()).or_default();
        let mut content = None;
        if !alike.is_empty() {
            let hash = sha256(file, bytes).ok()?;
            for first in alike.iter_mut() {
                if let Content::Open(open) = &first.content {
                    let Ok(hash) = sha256(open, bytes) else { continue };
                    first.content = Content::Hashed(hash);
                    self.open -= 1;
                }
                if matches!(first.content, Content::Hashed(first_hash) if first_hash == hash) {
                    return Some(first.name.clone());
                }
            }
            content = Some(Content::Hashed(hash));
        }
        if self.count < self.count_max {
            let content = match content {
                Some(content) => content,
                None if self.open < OPEN_MAX => {
                    self.open += 1;
                    Content::Open(file.try_clone().ok()?)
                }
                None => Content::Hashed(sha256(file, bytes).ok()?),
            };
            alike.push(SeenFile { name: name.to_owned(), content });
            self.count += 1;
        }
        None
    }
}

/// The SHA-256 of the first `bytes` bytes of a file. Does not move the file position.
fn sha256(file: &File, bytes: u64) -> io::Result<[u8; 32]> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut at = 0;
    while at < bytes {
        let most = usize::try_from(bytes - at).unwrap_or(usize::MAX).min(buffer.len());
        match file.read_at(&mut buffer[..most], at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => {
                hasher.update(&buffer[..count]);
                at += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(hasher.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(dir: &tempfile::TempDir, name: &str, bytes: &[u8]) -> File {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        File::open(path).unwrap()
    }

    #[test]
    fn duplicates_must_match_to_the_last_byte() {
        let dir = tempfile::tempdir().unwrap();
        let mut seen = SeenFiles::new(1000);
        let mut find_duplicate = |name: &str, bytes: &[u8]| {
            let file = file(&dir, name, bytes);
            seen.find_duplicate(name, &file, &bytes[..HEAD_BYTES.min(bytes.len())])
        };
        let mut bytes = vec![b'a'; 3 * BUFFER_BYTES + 7];
        assert_eq!(find_duplicate("a", &bytes), None);
        assert_eq!(find_duplicate("a again", &bytes), Some("a".to_owned()));
        *bytes.last_mut().unwrap() = b'b';
        assert_eq!(find_duplicate("b", &bytes), None, "only the last byte differs");
        assert_eq!(find_duplicate("b again", &bytes), Some("b".to_owned()));
        bytes.push(b'b');
        assert_eq!(find_duplicate("c", &bytes), None);
        let small = vec![b'a'; HEAD_BYTES];
        assert_eq!(
            (find_duplicate("d", &small), find_duplicate("d again", &small)),
            (None, None),
            "small files are left alone"
        );
        // Duplicates are also found after more files were read than are kept open.
        let numbered = |n: usize| [format!("{n:06}").into_bytes(), vec![b'x'; HEAD_BYTES]].concat();
        for n in 0..2 * OPEN_MAX {
            assert_eq!(find_duplicate(&format!("n{n}"), &numbered(n)), None);
        }
        for n in 0..2 * OPEN_MAX {
            assert_eq!(find_duplicate("again", &numbered(n)), Some(format!("n{n}")));
        }
    }
}
