//! The manifest of a stored artifact: its files with the size, modification time and digest by which damage is noticed.

use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use camino::Utf8Path;
use serde::{Deserialize, Serialize};
use support::files::sha256_file;

use crate::error::Error;
use crate::sparse;

/// Name of the manifest within an artifact's folder.
pub(crate) const MANIFEST: &str = "manifest.json";

/// Name of the file whose locks say that an artifact is in use, and whose modification time says when it last was.
pub(crate) const LEASE: &str = "lease";

/// Version of the manifest's format.
const VERSION: u32 = 1;

/// How many files are read at the same time.
const PARALLEL_READS: usize = 8;

/// An artifact as it was registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) version: u32,
    pub(crate) id: String,
    pub(crate) name: String,
    /// Label of the k3s in it; empty for a root file system.
    pub(crate) k3s: String,
    /// Identifier of the artifact it was made from: an image's root file system, or a frozen cluster's image.
    #[serde(rename = "rootfs")]
    pub(crate) made_from: Option<String>,
    /// Identifiers of the disks, and of the images besides `made_from`, that a frozen cluster's machines are based on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) disks: Vec<String>,
    pub(crate) created: String,
    pub(crate) files: Vec<FileEntry>,
}

/// One file of an artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEntry {
    pub(crate) name: String,
    pub(crate) size: u64,
    /// Modification time in nanoseconds since 1970. If a file's time differs, its content is verified before use.
    pub(crate) mtime_ns: i128,
    /// Empty if the file has a CRC-32 instead.
    pub(crate) sha256: String,
    /// Whether `sha256` is the digest for images with holes.
    pub(crate) sparse: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) crc32: Option<u32>,
}

/// The digest by which a change of a file is noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DigestKind {
    /// SHA-256.
    Full,
    /// SHA-256 of an image with holes.
    Sparse,
    /// CRC-32, for files that are checked before every use. It reveals damage, and SHA-256 takes much longer on a CPU
    /// without instructions for it.
    Quick,
}

fn mtime_ns(meta: &std::fs::Metadata) -> i128 {
    i128::from(meta.mtime()) * 1_000_000_000 + i128::from(meta.mtime_nsec())
}

/// Applies `work` to each file, several at a time on separate threads. The results are in the order of the files.
pub(crate) fn side_by_side<T: Sync, R: Send>(files: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (work, mut done) = (&work, Vec::new());
    for some in files.chunks(PARALLEL_READS) {
        std::thread::scope(|scope| {
            let threads: Vec<_> = some.iter().map(|file| scope.spawn(move || work(file))).collect();
            done.extend(threads.into_iter().map(|thread| match thread.join() {
                Ok(result) => result,
                Err(panic) => std::panic::resume_unwind(panic),
            }));
        });
    }
    done
}

impl FileEntry {
    /// Like [`FileEntry::seal`], but leaves the digest to a caller that knows it.
    pub(crate) fn seal_unread(folder: &Utf8Path, name: &str) -> Result<Self, Error> {
        let path = folder.join(name);
        let file = std::fs::File::open(&path).map_err(Error::io("open", &path))?;
        file.set_permissions(std::fs::Permissions::from_mode(0o444))
            .map_err(Error::io("set the permissions of", &path))?;
        file.sync_all().map_err(Error::io("sync", &path))?;
        let meta = file.metadata().map_err(Error::io("stat", &path))?;
        Ok(Self {
            name: name.to_owned(),
            size: meta.len(),
            mtime_ns: mtime_ns(&meta),
            sha256: String::new(),
            sparse: false,
            crc32: None,
        })
    }

    /// Makes the file `name` of `folder` read-only, syncs it to disk and records its size, time and digest.
    pub(crate) fn seal(folder: &Utf8Path, name: &str, digest: DigestKind) -> Result<Self, Error> {
        let path = folder.join(name);
        let mut sealed = Self { sparse: digest == DigestKind::Sparse, ..Self::seal_unread(folder, name)? };
        let read = match digest {
            DigestKind::Full => sha256_file(&path).map(|sha256| sealed.sha256 = sha256),
            DigestKind::Sparse => sparse::digest(&path).map(|sha256| sealed.sha256 = sha256),
            DigestKind::Quick => sparse::crc32(&path).map(|crc32| sealed.crc32 = Some(crc32)),
        };
        read.map_err(Error::io("read", &path))?;
        Ok(sealed)
    }

    /// Whether this modification time equals the registered one, exactly or truncated to seconds. Container image
    /// layers only keep whole seconds, and an image can be shipped in one.
    const fn matches_mtime(&self, mtime_ns: i128) -> bool {
        const SECOND: i128 = 1_000_000_000;
        mtime_ns == self.mtime_ns || mtime_ns == self.mtime_ns - self.mtime_ns % SECOND
    }

    /// When the file was last changed.
    ///
    /// # Errors
    /// Returns a message if the file is missing or has a different size.
    fn modified_ns(&self, folder: &Utf8Path) -> Result<i128, String> {
        match std::fs::metadata(folder.join(&self.name)) {
            Err(error) => Err(format!("{}: {error}", self.name)),
            Ok(meta) if meta.len() != self.size => {
                Err(format!("{} has {} bytes instead of {}", self.name, meta.len(), self.size))
            }
            Ok(meta) => Ok(mtime_ns(&meta)),
        }
    }

    /// The difference in content, if there is one. Reads the whole file.
    pub(crate) fn check_content(&self, folder: &Utf8Path) -> Option<String> {
        let path = folder.join(&self.name);
        let (found, registered) = match self.crc32 {
            Some(registered) => (sparse::crc32(&path).map(|found| format!("{found:08x}")), format!("{registered:08x}")),
            None if self.sparse => (sparse::digest(&path), self.sha256.clone()),
            None => (sha256_file(&path), self.sha256.clone()),
        };
        match found {
            Err(error) => Some(format!("{}: {error}", self.name)),
            Ok(found) if found != registered => {
                Some(format!("wrong checksum for {}: expected {registered}, found {found}", self.name))
            }
            Ok(_) => None,
        }
    }
}

impl Manifest {
    pub(crate) fn new(id: &str, name: &str, k3s: &str, made_from: Option<String>, files: Vec<FileEntry>) -> Self {
        Self {
            version: VERSION,
            id: id.to_owned(),
            name: name.to_owned(),
            k3s: k3s.to_owned(),
            made_from,
            disks: Vec::new(),
            created: jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            files,
        }
    }

    /// Reads the manifest of the artifact in `folder`; `None` if the folder does not exist.
    pub(crate) fn load(folder: &Utf8Path) -> Result<Option<Self>, Error> {
        let path = folder.join(MANIFEST);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && !folder.exists() => return Ok(None),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(Error::Corrupt { path: folder.to_owned(), reason: "the manifest is missing".to_owned() });
            }
            Err(error) => return Err(Error::io("read", path)(error)),
        };
        let parsed = Self::parse(&text, folder.file_name().unwrap_or_default());
        parsed.map(Some).map_err(|reason| Error::Corrupt { path, reason })
    }

    /// Reads the manifest of the artifact with this identifier.
    pub(crate) fn parse(text: &[u8], id: &str) -> Result<Self, String> {
        let manifest: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if manifest.version != VERSION {
            return Err(format!("unsupported manifest version: expected {VERSION}, found {}", manifest.version));
        }
        if manifest.id != id {
            return Err(format!("wrong identifier in the manifest: expected {id}, found {}", manifest.id));
        }
        let is_plain = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('/');
        match manifest.files.iter().find(|file| !is_plain(&file.name)) {
            Some(file) => Err(format!("invalid file name {:?} in the manifest", file.name)),
            None => Ok(manifest),
        }
    }

    /// Writes the manifest and the lease file into `folder` and syncs them to disk.
    pub(crate) fn store(&self, folder: &Utf8Path) -> Result<(), Error> {
        let lease = folder.join(LEASE);
        std::fs::File::create_new(&lease).map_err(Error::io("create", &lease))?;
        self.write(folder)?;
        sync_folder(folder)
    }

    /// Writes the manifest atomically.
    pub(crate) fn write(&self, folder: &Utf8Path) -> Result<(), Error> {
        let path = folder.join(MANIFEST);
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| Error::Corrupt { path: path.clone(), reason: error.to_string() })?;
        let written = || -> std::io::Result<()> {
            // Images are readable by other users.
            let mode = std::fs::Permissions::from_mode(0o644);
            let mut file = tempfile::Builder::new().permissions(mode).tempfile_in(folder)?;
            file.write_all(&text)?;
            file.as_file().sync_all()?;
            file.persist(&path).map_err(|failed| failed.error)?;
            Ok(())
        };
        written().map_err(Error::io("write", &path))
    }

    /// The first difference between `folder` and the manifest. Copying a store may change modification times. So a file
    /// with the right size but another time is verified, and if it is intact, its new time is registered.
    pub(crate) fn check(&mut self, folder: &Utf8Path) -> Option<String> {
        let mut is_copy = false;
        for file in &mut self.files {
            match file.modified_ns(folder) {
                Err(fault) => return Some(fault),
                Ok(modified) if !file.matches_mtime(modified) => {
                    if let Some(fault) = file.check_content(folder) {
                        return Some(fault);
                    }
                    (file.mtime_ns, is_copy) = (modified, true);
                }
                Ok(_) => {}
            }
        }
        // A store can be used even if it cannot be written to.
        if is_copy && let Err(error) = self.write(folder) {
            tracing::warn!(%folder, %error, "failed to update the manifest, so the files will be verified on every use");
        }
        None
    }

    /// The first file that is missing or has a different size. Reads no content, so a file with another time is assumed
    /// to be a copy.
    pub(crate) fn check_sizes(&self, folder: &Utf8Path) -> Option<String> {
        self.files.iter().find_map(|file| file.modified_ns(folder).err())
    }

    /// The differences between `folder` and the manifest, one for each file. Reads the whole content.
    pub(crate) fn check_content(&self, folder: &Utf8Path) -> Vec<String> {
        let fault = |file: &FileEntry| file.modified_ns(folder).err().or_else(|| file.check_content(folder));
        side_by_side(&self.files, fault).into_iter().flatten().collect()
    }

    /// Whether a frozen lab is named after its run. Unlike the names that users give, a run's id has capitals.
    pub(crate) fn has_name_of_run(&self) -> bool {
        self.name.bytes().any(|byte| byte.is_ascii_uppercase())
    }

    /// Identifiers of the artifacts that this one needs.
    pub(crate) fn into_sources(self) -> impl Iterator<Item = String> {
        self.made_from.into_iter().chain(self.disks)
    }

    pub(crate) fn digest_of(&self, name: &str) -> Option<&str> {
        self.files.iter().find(|file| file.name == name).map(|file| file.sha256.as_str())
    }
}

/// Syncs a folder's entries to disk.
pub(crate) fn sync_folder(folder: &Utf8Path) -> Result<(), Error> {
    std::fs::File::open(folder).and_then(|file| file.sync_all()).map_err(Error::io("sync", folder))
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};
    use std::time::Duration;

    use super::*;

    #[test]
    fn files_are_read_in_parallel_and_reported_in_order() {
        let (sender, receiver) = mpsc::channel();
        let receiver = Mutex::new(receiver);
        let files: Vec<usize> = (0..2 * PARALLEL_READS).collect();
        let read = side_by_side(&files, |file| {
            let is_read = match *file {
                // The first one is read only when the second one is.
                0 => receiver.lock().unwrap().recv_timeout(Duration::from_secs(60)).is_ok(),
                1 => sender.send(()).is_ok(),
                _ => true,
            };
            (*file, is_read)
        });
        assert_eq!(read, files.iter().map(|file| (*file, true)).collect::<Vec<_>>());
    }
}
