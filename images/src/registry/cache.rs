//! The cache of container images, which all runs of a user share.
//!
//! | path below `registry/` | content |
//! |---|---|
//! | `blobs/HEX` | a manifest or a blob, named by its digest; beside it `HEX.lock` and `HEX.part` during a download |
//! | `images/KEY-HEX.json` | an entry for one image. `KEY` is derived from the image's name and source, `HEX` is its digest. `-arm64` follows for that platform |
//!
//! An entry's modification time is when it was last used. A run holds a [`Lease`] on the entries of its images, and a blob
//! stays for as long as an entry names it.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;
use serde::{Deserialize, Serialize};

use super::ImageName;
use super::name::Digest;
use crate::error::Error;
use crate::lock;
use crate::release_cache::{Lease, disk_bytes, modified};
use crate::store::{GcReport, rfc3339};

const FOLDER: &str = "registry";
/// A run stores an image's manifests before its entry. So a file without an entry is kept for this long.
const ORPHAN_KEPT_FOR: Duration = Duration::from_secs(600);

/// The cache below a cache folder of the harness.
#[derive(Debug, Clone)]
pub struct ImageCache {
    blobs: Utf8PathBuf,
    images: Utf8PathBuf,
}

/// An image in the cache. Its layers are there once a node has pulled them.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) name: ImageName,
    /// The URL of the registry or mirror that it came from.
    pub(super) source: String,
    pub(super) digest: Digest,
    /// Its manifests, its configuration and its layers.
    pub(super) blobs: Vec<Digest>,
}

/// An image in the cache, for listings.
#[derive(Debug, Clone, Serialize)]
pub struct CachedImage {
    /// Its full name.
    pub name: String,
    /// The digest of its index or manifest.
    pub digest: String,
    /// The URL of the registry or mirror that it came from.
    pub source: String,
    /// The disk space that its cached files use, in bytes. Images may share layers.
    pub disk_bytes: u64,
    /// When it was last used, RFC 3339.
    pub last_used: String,
}

impl ImageCache {
    /// The cache below `cache`. Nothing is read or created.
    #[must_use]
    pub fn new(cache: &Utf8Path) -> Self {
        Self { blobs: cache.join(FOLDER).join("blobs"), images: cache.join(FOLDER).join("images") }
    }

    /// Creates its folders. Only their owner can read them, since images may be private.
    pub(super) fn create(&self) -> Result<(), Error> {
        use std::os::unix::fs::DirBuilderExt as _;
        [&self.blobs, &self.images].into_iter().try_for_each(|folder| {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(folder)
                .map_err(Error::io("create folder", folder))
        })
    }

    /// The file of a blob. `suffix` is empty, `.part` or `.lock`.
    pub(super) fn blob(&self, digest: &Digest, suffix: &str) -> Utf8PathBuf {
        self.blobs.join(format!("{}{suffix}", digest.hex()))
    }

    /// Whether a blob is there, with the right content. Reads all of it.
    pub(super) fn has(&self, digest: &Digest) -> bool {
        support::files::sha256_file(&self.blob(digest, "")).is_ok_and(|found| found == digest.hex())
    }

    /// Stores a small blob.
    pub(super) fn store(&self, digest: &Digest, content: &[u8]) -> Result<(), Error> {
        let path = self.blob(digest, "");
        staged(&self.blobs, content)?.persist(&path).map(drop).map_err(|failed| Error::io("write", &path)(failed.error))
    }

    /// Stores an entry unless it is there already, and marks it as the most recently used. The lease is `None` if a `gc`
    /// removes the entry at this moment.
    pub(super) fn register(&self, entry: &Entry, arch: Arch) -> Result<Option<Lease>, Error> {
        let platform = if arch.is_unnamed() { String::new() } else { format!("-{arch}") };
        let path =
            self.images.join(format!("{}-{}{platform}.json", key(&entry.name, &entry.source), entry.digest.hex()));
        if read(&path).is_none() {
            let staged = staged(&self.images, &serde_json::to_vec(entry).unwrap_or_default())?;
            staged.persist(&path).map_err(|failed| Error::io("write", &path)(failed.error))?;
        }
        Lease::take(&path, &path)
    }

    /// The digest that a tag had when it was last used with this source, and when that was. An image with all of its
    /// layers comes before a newer one whose pull was interrupted.
    pub(super) fn last_known(&self, name: &ImageName, source: &str) -> Option<(Digest, String)> {
        let key = key(name, source);
        let mut own = files_in(&self.images).ok()?;
        own.retain(|path| path.file_name().is_some_and(|file| file.starts_with(&key)));
        let entries = own.iter().filter_map(|path| Some((read(path)?, path)));
        let is_complete = |entry: &Entry| entry.blobs.iter().all(|blob| self.blob(blob, "").exists());
        entries
            .max_by_key(|(entry, path)| (is_complete(entry), modified(path)))
            .map(|(entry, path)| (entry.digest, last_used(path)))
    }

    /// The digest of an image from this source that is in the repository of `name`, and has this blob.
    pub(super) fn image_with(&self, name: &ImageName, source: &str, blob: &Digest) -> Option<Digest> {
        let mut entries = files_in(&self.images).ok()?.into_iter().filter_map(|path| read(&path));
        let found =
            entries.find(|it| it.source == source && it.name.has_repository_of(name) && it.blobs.contains(blob));
        found.map(|entry| entry.digest)
    }

    /// All images, by name.
    pub fn list(&self) -> Result<Vec<CachedImage>, Error> {
        Ok(self.entries()?.into_iter().map(|(_, image)| image).collect())
    }

    /// Reads every byte of every image. Returns each image with the digests of its damaged blobs. A run downloads those
    /// again.
    pub fn verify(&self) -> Result<Vec<(CachedImage, Vec<String>)>, Error> {
        let entries = self.entries()?;
        let all: BTreeSet<&Digest> = entries.iter().flat_map(|(entry, _)| &entry.blobs).collect();
        let damaged: BTreeSet<&Digest> =
            all.into_iter().filter(|blob| self.blob(blob, "").exists() && !self.has(blob)).collect();
        let of =
            |entry: &Entry| entry.blobs.iter().filter(|blob| damaged.contains(blob)).map(Digest::to_string).collect();
        Ok(entries.iter().map(|(entry, image)| (image.clone(), of(entry))).collect())
    }

    fn entries(&self) -> Result<Vec<(Entry, CachedImage)>, Error> {
        let listed = |path: &Utf8PathBuf| {
            let entry = read(path)?;
            let image = CachedImage {
                name: entry.name.to_string(),
                digest: entry.digest.to_string(),
                source: entry.source.clone(),
                disk_bytes: entry.blobs.iter().map(|blob| disk_bytes(&self.blob(blob, ""))).sum(),
                last_used: last_used(path),
            };
            Some((entry, image))
        };
        let mut entries: Vec<_> = files_in(&self.images)?.iter().filter_map(listed).collect();
        entries.sort_by(|(_, a), (_, b)| (&a.name, &a.last_used).cmp(&(&b.name, &b.last_used)));
        Ok(entries)
    }

    /// Removes the images that no run uses and that have been unused for `unused_for`, and the files that no other image
    /// needs.
    pub(crate) fn gc(&self, unused_for: Duration, report: &mut GcReport) -> Result<(), Error> {
        let is_older = |path: &Utf8Path, age| modified(path).elapsed().unwrap_or_default() >= age;
        let (mut needed, mut released) = (BTreeSet::new(), BTreeSet::new());
        for path in files_in(&self.images)? {
            let entry = read(&path);
            let what =
                entry.as_ref().map_or_else(|| path.to_string(), |entry| format!("container image {}", entry.name));
            let is_due = is_older(&path, if entry.is_some() { unused_for } else { ORPHAN_KEPT_FOR });
            let is_gone = is_due
                && match lock::try_exclusive(&path)? {
                    Some(_held) => {
                        report.note(what, 0, std::fs::remove_file(&path).map_err(Error::io("remove", &path)))
                    }
                    None => {
                        report.in_use.push(what);
                        false
                    }
                };
            let blobs = entry.into_iter().flat_map(|entry| entry.blobs).map(|blob| blob.hex().to_owned());
            if is_gone { &mut released } else { &mut needed }.extend(blobs);
        }
        for path in files_in(&self.blobs)? {
            let hex = path.file_name().and_then(|name| name.split('.').next()).unwrap_or_default();
            if !needed.contains(hex) && (released.contains(hex) || is_older(&path, ORPHAN_KEPT_FOR)) {
                let bytes = disk_bytes(&path);
                match std::fs::remove_file(&path) {
                    Ok(()) => report.freed_bytes += bytes,
                    Err(error) => report.failed.push(format!("{path}: {error}")),
                }
            }
        }
        Ok(())
    }
}

fn key(name: &ImageName, source: &str) -> String {
    Digest::of(format!("{source} {name}").as_bytes()).hex()[..32].to_owned()
}

/// A temporary file in `folder` with this content.
fn staged(folder: &Utf8Path, content: &[u8]) -> Result<tempfile::NamedTempFile, Error> {
    let mut file = tempfile::NamedTempFile::new_in(folder).map_err(Error::io("write to", folder))?;
    file.write_all(content).map_err(Error::io("write to", folder))?;
    Ok(file)
}

fn read(path: &Utf8Path) -> Option<Entry> {
    serde_json::from_slice(&std::fs::read(path).ok().filter(|_| path.extension() == Some("json"))?).ok()
}

/// The regular files in a folder. The harness creates no symlinks in its cache, so it follows none.
fn files_in(folder: &Utf8Path) -> Result<Vec<Utf8PathBuf>, Error> {
    if folder.ancestors().take(2).any(Utf8Path::is_symlink) {
        return Ok(Vec::new());
    }
    let entries = match folder.read_dir_utf8() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(Error::io("read folder", folder))?,
    };
    let regular = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    Ok(regular.map(camino::Utf8DirEntry::into_path).collect())
}

fn last_used(path: &Utf8Path) -> String {
    jiff::Timestamp::try_from(modified(path)).map(rfc3339).unwrap_or_default()
}
