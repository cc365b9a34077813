//! Lists the files in the cache of releases ([`crate::release`]), and removes unused ones.
//!
//! Every process holds a shared lock (flock(2)) on the files that it uses. The modification time of a file's record is
//! when the file was last used. A process that downloads into a folder locks the folder's lock file, which is never
//! removed: a process waiting on a removed lock file could start downloading at the same time as one that has created a
//! new one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;
use serde::Serialize;

use crate::build::blocking;
use crate::error::Error;
use crate::lock::{self, Held};
use crate::registry::cache::ImageCache;
use crate::release::{FOLDER, LOCK, read_record, record_path};
use crate::standin;
use crate::store::{GcReport, rfc3339};

/// Keeps a file of the cache from being removed while it (or a clone) lives.
#[derive(Debug, Clone)]
pub struct Lease(
    #[expect(dead_code, reason = "held, not used: dropping the last clone lets a gc remove the file")] Arc<Held>,
);

/// All leases are equal, so that types which contain one compare by their other fields.
impl PartialEq for Lease {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Lease {}

impl Lease {
    /// Takes a lease on the file at `path`, and marks its record as used. Returns `None` if the file is gone or being
    /// removed.
    pub(crate) fn take(path: &Utf8Path, record: &Utf8Path) -> Result<Option<Self>, Error> {
        use std::os::unix::fs::MetadataExt as _;
        let held = match lock::shared(path) {
            Ok(Some(held)) => held,
            Ok(None) => return Ok(None),
            Err(Error::Io(error)) if error.source.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        // The file may have been removed after it was opened: `path` then refers to another file or to none.
        let file_id = |meta: std::fs::Metadata| (meta.dev(), meta.ino());
        let locked = held.file().metadata().map(file_id).map_err(Error::io("stat", path))?;
        if std::fs::metadata(path).map(file_id).ok() != Some(locked) {
            return Ok(None);
        }
        // The time of last use only matters for `gc`, so the file is usable even if the time cannot be set.
        if let Err(error) = std::fs::File::open(record).and_then(|file| file.set_modified(SystemTime::now())) {
            tracing::debug!(%record, %error, "failed to record the time of last use");
        }
        Ok(Some(Self(Arc::new(held))))
    }
}

/// A file of a release in the cache.
#[derive(Debug, Clone, Serialize)]
pub struct DownloadInfo {
    pub version: String,
    /// The architecture it is for.
    pub arch: Arch,
    /// Its name, as it was published.
    pub file: String,
    /// Its SHA-256, hexadecimal.
    pub sha256: String,
    /// The disk space that it uses, in bytes.
    pub disk_bytes: u64,
    /// The URL that it was downloaded from.
    pub url: String,
    /// When it was last used, RFC 3339.
    pub last_used: String,
}

/// All files of releases in the cache below `cache`, by version, architecture and name.
///
/// # Errors
/// Fails if the cache cannot be read. A file without a record is unusable and is left out.
pub fn list(cache: &Utf8Path) -> Result<Vec<DownloadInfo>, Error> {
    let mut found = Vec::new();
    for folder in folders(cache)? {
        for name in names(&folder)? {
            let Some(record) = read_record(&folder, &name) else { continue };
            found.push(DownloadInfo {
                last_used: jiff::Timestamp::try_from(modified(&record_path(&folder, &name)))
                    .map(rfc3339)
                    .unwrap_or_default(),
                disk_bytes: disk_bytes(&folder.join(&name)),
                version: record.version,
                arch: record.arch,
                file: name,
                sha256: record.sha256,
                url: record.url,
            });
        }
    }
    found.sort_by(|a, b| (&a.version, a.arch.to_string(), &a.file).cmp(&(&b.version, b.arch.to_string(), &b.file)));
    Ok(found)
}

/// The first of these files of a release that the cache has from any server.
pub(crate) fn find(cache: &Utf8Path, version: &str, arch: Arch, names: &[String]) -> Option<Utf8PathBuf> {
    let folders = folders(cache).unwrap_or_default();
    let mut files = folders.iter().flat_map(|folder| names.iter().map(move |name| (folder, name)));
    files.find_map(|(folder, name)| {
        let record = read_record(folder, name)?;
        let path = folder.join(name);
        (record.version == version && record.arch == arch && path.is_file()).then_some(path)
    })
}

/// Removes release files that are not in use and have been unused for at least `unused_for`, partial downloads of the
/// same age, and files without a record, which are unusable. Does the same for stand-ins and container images.
/// Failures to remove something are listed in the report and
/// do not abort the collection.
pub async fn gc(cache: &Utf8Path, unused_for: Duration) -> Result<GcReport, Error> {
    let cache = cache.to_owned();
    blocking(move || {
        let mut report = GcReport::default();
        for folder in folders(&cache)? {
            let relative = folder.strip_prefix(&cache).unwrap_or(&folder).to_owned();
            // The harness creates no symlinks in its cache, so the target of one does not belong to it.
            if folder.ancestors().take_while(|ancestor| *ancestor != cache).any(Utf8Path::is_symlink) {
                tracing::warn!(%folder, "skipping a folder that is reached through a symlink");
                continue;
            }
            if let Err(error) = gc_folder(&folder, &relative, unused_for, &mut report) {
                report.failed.push(format!("{relative}: {error}"));
            }
        }
        standin::gc(&cache, unused_for, &mut report)?;
        ImageCache::new(&cache).gc(unused_for, &mut report)?;
        Ok(report)
    })
    .await
}

fn gc_folder(folder: &Utf8Path, relative: &Utf8Path, unused_for: Duration, report: &mut GcReport) -> Result<(), Error> {
    // The lock file is created if it is missing, so that no download into the folder can begin meanwhile.
    let lock = folder.join(LOCK);
    std::fs::OpenOptions::new().create(true).append(true).open(&lock).map_err(Error::io("open lock file", &lock))?;
    let Some(_held) = lock::try_exclusive(&lock)? else {
        report.in_use.push(format!("{relative}: download in progress"));
        return Ok(());
    };
    let names = names(folder)?;
    for name in &names {
        let what = format!("{relative}/{name}");
        if let Err(error) = gc_file(folder, &names, name, &what, unused_for, report) {
            report.failed.push(format!("{what}: {error}"));
        }
    }
    Ok(())
}

/// Removes the file `name`, one of the folder's `names`, if it is unused. `what` is its name in the report.
fn gc_file(
    folder: &Utf8Path,
    names: &BTreeSet<String>,
    name: &str,
    what: &str,
    unused_for: Duration,
    report: &mut GcReport,
) -> Result<(), Error> {
    let mut remove = |name: &str| {
        let path = folder.join(name);
        let bytes = disk_bytes(&path);
        std::fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        report.freed_bytes += bytes;
        Ok::<_, Error>(())
    };
    // If the clock was set back, the last use is in the future: such a file counts as used just now.
    let unused =
        |path: Utf8PathBuf| SystemTime::now().duration_since(modified(&path)).unwrap_or_default() >= unused_for;
    // A record is removed together with its file. One without a file is left from a killed download.
    if let Some(file) = name.strip_suffix(".json") {
        return if names.contains(file) { Ok(()) } else { remove(name) };
    }
    let recorded = read_record(folder, name).is_some();
    let stale = if recorded {
        unused(record_path(folder, name))
    } else {
        !name.ends_with(".part") || unused(folder.join(name))
    };
    if !stale {
        return Ok(());
    }
    let _exclusive = match lock::try_exclusive(&folder.join(name)) {
        // It was the temporary file of a record, which has been renamed since.
        Err(Error::Io(error)) if error.source.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        tried => match tried? {
            Some(exclusive) => exclusive,
            None => {
                report.in_use.push(what.to_owned());
                return Ok(());
            }
        },
    };
    remove(name)?;
    if names.contains(&format!("{name}.json")) {
        remove(&format!("{name}.json"))?;
    }
    report.removed.push(what.to_owned());
    Ok(())
}

/// The folders that hold files: `k3s/VERSION@SERVER/ARCHITECTURE`.
fn folders(cache: &Utf8Path) -> Result<Vec<Utf8PathBuf>, Error> {
    let mut found = vec![cache.join(FOLDER)];
    for _ in ["version", "architecture"] {
        let mut below = Vec::new();
        for folder in found {
            let entries = match folder.read_dir_utf8() {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                entries => entries.map_err(Error::io("read folder", &folder))?,
            };
            for entry in entries {
                let entry = entry.map_err(Error::io("read folder", &folder))?;
                if entry.path().is_dir() {
                    below.push(entry.into_path());
                }
            }
        }
        found = below;
    }
    found.sort();
    Ok(found)
}

/// The names in a folder, except that of its lock file.
fn names(folder: &Utf8Path) -> Result<BTreeSet<String>, Error> {
    let entries = folder.read_dir_utf8().map_err(Error::io("read folder", folder))?;
    let name = |entry: std::io::Result<camino::Utf8DirEntry>| entry.map(|entry| entry.file_name().to_owned());
    let names: Result<BTreeSet<String>, _> = entries.map(name).collect();
    let mut names = names.map_err(Error::io("read folder", folder))?;
    names.remove(LOCK);
    Ok(names)
}

/// A file's modification time, or the epoch if it is unknown.
pub(crate) fn modified(path: &Utf8Path) -> SystemTime {
    std::fs::metadata(path).and_then(|meta| meta.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
}

pub(crate) fn disk_bytes(path: &Utf8Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    std::fs::metadata(path).map_or(0, |meta| meta.blocks() * 512)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// The store and the cache of releases are both in the cache folder, which can be part of a checkout.
    #[tokio::test]
    async fn gc_does_not_follow_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Utf8Path::from_path(dir.path()).unwrap();
        // At the same depth as the files of releases.
        let photo = cache.join("theirs/of/2024/photo");
        fs::create_dir_all(photo.parent().unwrap()).unwrap();
        fs::write(&photo, "").unwrap();
        // This looks like an embedded stand-in that was last used long ago.
        let own_program = cache.join("theirs/of/k3s-standin");
        fs::write(&own_program, "").unwrap();
        fs::File::open(&own_program).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();

        let store = cache.join("images");
        fs::create_dir(&store).unwrap();
        symlink(cache.join("theirs"), store.join("tmp")).unwrap();
        let refused = crate::Store::open(&store).unwrap_err();
        assert!(
            support::text::causes(&refused).any(|cause| cause.to_string().contains("found a symlink")),
            "{refused}"
        );
        symlink("theirs", cache.join("k3s")).unwrap();
        symlink("theirs", cache.join("standin")).unwrap();
        gc(cache, Duration::ZERO).await.unwrap();
        assert!(photo.exists() && own_program.exists());
    }

    #[tokio::test]
    async fn gc_continues_after_a_failed_removal() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Utf8Path::from_path(dir.path()).unwrap();
        // Folders cannot be removed like files, and a folder in place of the lock file cannot be locked.
        for folder in ["k3s/v1/amd64/a", "k3s/v1/amd64/b.json", "k3s/v0/amd64/lock"] {
            fs::create_dir_all(cache.join(folder)).unwrap();
        }
        fs::write(cache.join("k3s/v1/amd64/c"), "").unwrap();
        let report = gc(cache, Duration::ZERO).await.unwrap();
        assert_eq!(report.removed, ["k3s/v1/amd64/c"]);
        let failed: Vec<_> = report.failed.iter().map(|failed| failed.split(": ").next().unwrap()).collect();
        assert_eq!(failed, ["k3s/v0/amd64", "k3s/v1/amd64/a", "k3s/v1/amd64/b.json"], "{report:?}");
    }
}
