//! Keeps unpacked disks in the store, and remembers which files they came from.

use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;

use camino::Utf8Path;
use serde::{Deserialize, Serialize};

use super::contents::Contents;
use super::error::{DiskError, Fault};
use super::job::{Job, Limits};
use super::source::{Source, Stamp};
use super::{Disk, unpack};
use crate::build::{BuildEvent, OnEvent};
use crate::error::Error;
use crate::frozen_clusters::only_for_its_owner;
use crate::manifest::{FileEntry, Manifest};
use crate::store::{ID_LEN, Store};
use crate::temp_folder::TempFolder;
use crate::{lock, sparse};

/// The store's folder for disks.
pub(crate) const DISKS: &str = "disks";
/// File of a disk: the raw image.
pub(crate) const BASE: &str = "disk.raw";
/// File of a disk: the files that it was found in, newest first.
const ORIGINS: &str = "origins.json";
const ORIGINS_MAX: usize = 64;

/// A file that has been read.
#[derive(Debug, Serialize, Deserialize)]
struct Origin {
    stamp: Stamp,
    sha256: Option<String>,
}

pub(super) fn id_of(content_sha256: &str) -> &str {
    content_sha256.get(..ID_LEN).unwrap_or_default()
}

impl Store {
    /// Returns the disk in the file at `path`, which is unpacked if it is not in the store. A file that has not changed
    /// since an earlier call is not read. Dropping the future cancels the work.
    ///
    /// Whether the disk can boot is a separate question: see [`Disk::firmware`].
    ///
    /// # Errors
    /// Fails if the file is not a complete disk, if its digest is not `expected_sha256`, or if it does not fit.
    pub async fn ensure_disk(
        &self,
        path: &Utf8Path,
        expected_sha256: Option<&str>,
        on_event: &(dyn Fn(BuildEvent) + Send + Sync),
    ) -> Result<Disk, DiskError> {
        let ensured = self.ensure_disk_within(path, expected_sha256, Limits::DEFAULT, on_event).await;
        ensured.map(|disk| Disk { path: path.to_owned(), ..disk }).map_err(|fault| DiskError::new(path, fault))
    }

    pub(super) async fn ensure_disk_within(
        &self,
        path: &Utf8Path,
        expected: Option<&str>,
        limits: Limits,
        on_event: OnEvent<'_>,
    ) -> Result<Disk, Fault> {
        let known = |source: &Source| -> Result<Option<Disk>, Fault> {
            let is_same = |origin: &Origin| origin.stamp == source.stamp();
            let found = self.find_disk(|origin| is_same(origin) && (origin.sha256.is_some() || expected.is_none()));
            let Some(disk) = found? else { return Ok(None) };
            check_digest(expected, disk.sha256.as_deref())?;
            on_event(BuildEvent::Hit { id: disk.id().to_owned() });
            Ok(Some(disk))
        };
        if let Some(disk) = known(&Source::open(path)?)? {
            return Ok(disk);
        }
        let lock = lock::exclusive(&self.dir().join("build.lock"), || on_event(BuildEvent::Waiting)).await?;
        // Meanwhile, the file may have been rebuilt, or unpacked by another process.
        let source = Source::open(path)?;
        if let Some(disk) = known(&source)? {
            return Ok(disk);
        }
        // After this, a write either is in what will be read, or changes the stamp. No event tells of a clock's tick.
        tokio::time::sleep(source.stamp().granularity()).await;
        let name = path.file_name().unwrap_or(path.as_str());
        let (store, own_name, expected) = (self.clone(), name.to_owned(), expected.map(str::to_owned));
        let work = move |job: &Job| {
            // The thread outlives a cancelled call by a moment, and still uses the store then.
            let _lock = lock;
            let added = store.add_disk(&source, &own_name, expected.as_deref(), job);
            // A file that is being written looks truncated or damaged.
            added.or_else(|fault| source.check_unchanged().and(Err(fault)))
        };
        Job::run(name, limits, on_event, work).await?
    }

    /// The disk with this [`Disk::content_sha256`], with a lease on it; `None` if it is not in the store.
    ///
    /// # Errors
    /// Fails if it is in the store but differs from its manifest.
    pub fn disk(&self, content_sha256: &str) -> Result<Option<Disk>, Error> {
        Ok(self.disk_by_id(id_of(content_sha256))?.filter(|disk| disk.content_sha256 == content_sha256))
    }

    fn disk_by_id(&self, id: &str) -> Result<Option<Disk>, Error> {
        let Some((folder, manifest, lease)) = self.lease(DISKS, id)? else { return Ok(None) };
        let base = folder.join(BASE);
        let file = File::open(&base).map_err(Error::io("open", &base))?;
        let contents =
            Contents::read(&file).map_err(|fault| Error::Corrupt { path: folder, reason: fault.to_string() })?;
        Ok(Some(Disk {
            sha256: None,
            content_sha256: manifest.digest_of(BASE).unwrap_or_default().to_owned(),
            bytes: file.metadata().map_err(Error::io("stat", &base))?.len(),
            path: manifest.name.into(),
            base,
            contents,
            lease: Arc::new(lease),
        }))
    }

    /// An intact disk that came from a file for which `is_wanted` holds.
    fn find_disk(&self, is_wanted: impl Fn(&Origin) -> bool) -> Result<Option<Disk>, Error> {
        Ok(self.ids(DISKS)?.iter().find_map(|id| {
            let origin = self.origins(id).into_iter().find(&is_wanted)?;
            // A damaged one is reported and replaced when the file has been unpacked again.
            Some(Disk { sha256: origin.sha256, ..self.disk_by_id(id).ok()?? })
        }))
    }

    /// If the list is lost or damaged, the files are read again.
    fn origins(&self, id: &str) -> Vec<Origin> {
        let text = std::fs::read(self.dir().join(DISKS).join(id).join(ORIGINS)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// The caller holds the store's lock.
    fn remember(&self, id: &str, origin: Origin) -> Result<(), Error> {
        let mut origins = self.origins(id);
        origins.insert(0, origin);
        origins.truncate(ORIGINS_MAX);
        let folder = self.dir().join(DISKS).join(id);
        let written = || -> std::io::Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(&folder)?;
            file.write_all(&serde_json::to_vec(&origins)?)?;
            file.persist(folder.join(ORIGINS))?;
            Ok(())
        };
        written().map_err(Error::io("write", folder.join(ORIGINS)))
    }

    /// The caller holds the store's lock.
    fn add_disk(&self, source: &Source, name: &str, expected: Option<&str>, job: &Job) -> Result<Disk, Fault> {
        let format = unpack::examine(source, job)?;
        let sha256 = (expected.is_some() || source.is_quick_to_hash()).then(|| source.sha256(job)).transpose()?;
        check_digest(expected, sha256.as_deref())?;
        let disk = match self.find_disk(|origin| sha256.is_some() && origin.sha256 == sha256)? {
            Some(disk) => source.check_unchanged().map(|()| disk)?,
            None => {
                self.sweep()?;
                let work = TempFolder::new(self.dir())?;
                // A disk may have keys and tokens in it.
                only_for_its_owner(&work.dir)?;
                let base = unpack::unpack(source, format, &work.dir.join(BASE), job)?;
                source.check_unchanged()?;
                self.register_disk(work, &base, name, job)?
            }
        };
        self.remember(disk.id(), Origin { stamp: source.stamp(), sha256: sha256.clone() })?;
        Ok(Disk { sha256, ..disk })
    }

    /// Registers the image `base` in `work`, unless the store has its content already.
    fn register_disk(&self, work: TempFolder, base: &File, name: &str, job: &Job) -> Result<Disk, Fault> {
        Contents::read(base)?;
        let size = base.metadata()?.len();
        let digest = sparse::digest_with(base, |offset| job.advance("storing", offset, size))?;
        let (id, events) = (id_of(&digest), &job.events);
        let report = |event| drop(events.try_send(event));
        if let Some(disk) = self.usable_or_discard(DISKS, id, &report, Self::disk_by_id)? {
            return Ok(disk);
        }
        let file = FileEntry { sha256: digest.clone(), sparse: true, ..FileEntry::seal_unread(&work.dir, BASE)? };
        let disks = self.dir().join(DISKS);
        std::fs::create_dir_all(&disks).map_err(Error::io("create folder", &disks))?;
        let path = self.register(DISKS, work, &Manifest::new(id, name, "", None, vec![file]))?;
        let gone = || Error::Corrupt { path, reason: "it was removed while being added to the store".to_owned() };
        Ok(self.disk_by_id(id)?.ok_or_else(gone)?)
    }
}

fn check_digest(expected: Option<&str>, found: Option<&str>) -> Result<(), Fault> {
    match (expected, found.unwrap_or_default()) {
        (Some(expected), found) if !expected.eq_ignore_ascii_case(found) => {
            Err(Fault::WrongDigest { expected: expected.to_owned(), found: found.to_owned() })
        }
        _ => Ok(()),
    }
}
