//! Store maintenance: lists and verifies artifacts, and removes unused ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use camino::Utf8Path;
use serde::Serialize;

use super::{IMAGES, ROOTFS, Store, TMP, rfc3339};
use crate::build::blocking;
use crate::disk::DISKS;
use crate::error::Error;
use crate::frozen_clusters::CLUSTERS;
use crate::manifest::{LEASE, Manifest};
use crate::{file_system, lock};
use support::files::folder::remove_tree;

/// An image, a disk or a frozen cluster as [`Store::list`], [`Store::disks`] and [`Store::clusters`] show it.
#[derive(Debug, Clone, Serialize)]
pub struct ImageInfo {
    pub id: String,
    /// The name of the recipe, the disk's file or the cluster's scenario. Empty if the manifest cannot be read.
    pub name: String,
    /// Label of the k3s in it.
    pub k3s: String,
    /// When it was built or frozen, RFC 3339.
    pub created: String,
    /// When it was last used, RFC 3339.
    pub last_used: String,
    /// The disk space that it uses, in bytes.
    pub disk_bytes: u64,
    /// Why it is unusable, if that can be seen without reading its files.
    pub fault: Option<String>,
}

/// The result of [`Store::verify`] for one artifact.
#[derive(Debug, Clone, Serialize)]
pub struct Verification {
    /// `image`, `rootfs`, `disk` or `cluster`.
    pub kind: &'static str,
    pub id: String,
    /// The recipe's name.
    pub name: String,
    /// The differences from its manifest; empty if it is intact.
    pub faults: Vec<String>,
}

/// What [`Store::gc`] removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct GcReport {
    /// What was removed, by path below the store or the cache.
    pub removed: Vec<String>,
    /// Entries that are old enough to be removed, but are currently locked.
    pub in_use: Vec<String>,
    /// What could not be removed, each with the reason.
    pub failed: Vec<String>,
    /// Freed disk space, in bytes.
    pub freed_bytes: u64,
}

impl GcReport {
    /// Adds the content of another report to this one.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.removed.extend(other.removed);
        self.in_use.extend(other.in_use);
        self.failed.extend(other.failed);
        self.freed_bytes += other.freed_bytes;
        self
    }

    /// Records a removal or its failure. Returns whether the entry is gone.
    pub(crate) fn note(&mut self, what: String, disk_bytes: u64, removed: Result<(), Error>) -> bool {
        match &removed {
            Ok(()) => {
                self.freed_bytes += disk_bytes;
                self.removed.push(what);
            }
            Err(error) => self.failed.push(format!("{what}: {error}")),
        }
        removed.is_ok()
    }
}

impl Store {
    /// All images, newest first.
    pub fn list(&self) -> Result<Vec<ImageInfo>, Error> {
        self.infos(IMAGES)
    }

    /// All unpacked disks, newest first.
    pub fn disks(&self) -> Result<Vec<ImageInfo>, Error> {
        self.infos(DISKS)
    }

    /// All frozen clusters, newest first.
    pub fn clusters(&self) -> Result<Vec<ImageInfo>, Error> {
        self.infos(CLUSTERS)
    }

    fn infos(&self, part: &str) -> Result<Vec<ImageInfo>, Error> {
        let mut found = Vec::new();
        for id in self.ids(part)? {
            let folder = self.dir.join(part).join(&id);
            let (manifest, fault) = match Manifest::load(&folder) {
                Ok(Some(manifest)) => {
                    let fault = manifest.check_sizes(&folder);
                    (Some(manifest), fault)
                }
                Ok(None) => continue,
                Err(error) => (None, Some(error.to_string())),
            };
            let (name, k3s, created) =
                manifest.map(|manifest| (manifest.name, manifest.k3s, manifest.created)).unwrap_or_default();
            let last_used = jiff::Timestamp::try_from(last_used(&folder)).map(rfc3339).unwrap_or_default();
            found.push(ImageInfo {
                id,
                name,
                k3s,
                created,
                last_used,
                disk_bytes: file_system::disk_bytes(&folder),
                fault,
            });
        }
        found.sort_by(|a, b| b.created.cmp(&a.created).then_with(|| a.id.cmp(&b.id)));
        Ok(found)
    }

    /// Reads every artifact in full and compares it with its manifest. Artifacts that are being replaced or removed are
    /// skipped.
    ///
    /// # Errors
    /// Fails if the store cannot be read. Damaged artifacts are not an error: they are listed in the result.
    pub async fn verify(&self) -> Result<Vec<Verification>, Error> {
        let store = self.clone();
        blocking(move || {
            let mut found = Vec::new();
            for (kind, part) in [("image", IMAGES), ("rootfs", ROOTFS), ("disk", DISKS), ("cluster", CLUSTERS)] {
                for id in store.ids(part)? {
                    let folder = store.dir.join(part).join(&id);
                    // An artifact without a lease file is damaged or has just been removed; loading its manifest shows
                    // which.
                    let lease = lock::shared_upgradable(&folder.join(LEASE));
                    if matches!(lease, Ok(None)) {
                        continue;
                    }
                    let (name, faults) = match Manifest::load(&folder) {
                        Ok(Some(manifest)) => {
                            let faults = manifest.check_content(&folder);
                            (manifest.name, faults)
                        }
                        Ok(None) => continue,
                        Err(error) => (String::new(), vec![error.to_string()]),
                    };
                    found.push(Verification { kind, id, name, faults });
                }
            }
            Ok(found)
        })
        .await
    }

    /// Removes leftovers of builds, damaged artifacts, and all artifacts that are not in use, have been unused for at
    /// least `unused_for`, and are not the source of a remaining artifact. If the rest exceeds `max_bytes`, the least
    /// recently used are removed too. Failures to remove something are listed in the report and do not abort the
    /// collection.
    ///
    /// Labs that were frozen under a name stay, with what they need to be thawed.
    pub async fn gc(&self, unused_for: Duration, max_bytes: Option<u64>) -> Result<GcReport, Error> {
        let _lock = lock::exclusive(&self.dir.join("build.lock"), || {}).await?;
        let mut report = GcReport::default();
        for leftover in self.entries(TMP)? {
            let path = self.dir.join(TMP).join(&leftover);
            let disk_bytes = file_system::disk_bytes(&path);
            let removed = remove_tree(&path).map_err(Error::io("remove", &path));
            report.note(format!("{TMP}/{leftover}"), disk_bytes, removed);
        }
        let now = SystemTime::now();
        let mut of_named_labs = BTreeSet::new();
        for lab in self.named_labs()? {
            of_named_labs.insert(lab.id.clone());
            of_named_labs.extend(lab.into_sources());
        }
        let unused_for = match max_bytes {
            Some(max_bytes) => unused_for.min(eviction_age(self.uses(now, &of_named_labs)?, max_bytes)),
            None => unused_for,
        };
        let mut needed = BTreeSet::new();
        // Visit derived artifacts before their sources.
        for part in [CLUSTERS, IMAGES, ROOTFS, DISKS] {
            for id in self.ids(part)? {
                let folder = self.dir.join(part).join(&id);
                let mut manifest = Manifest::load(&folder).ok().flatten();
                let is_wanted = unused(&folder, now) < unused_for || needed.contains(&id);
                let is_of_named_lab = of_named_labs.contains(&id);
                let is_kept = (is_wanted || is_of_named_lab)
                    && manifest.as_mut().is_some_and(|found| found.check(&folder).is_none());
                let needs_sources = match &manifest {
                    _ if part == CLUSTERS && is_of_named_lab => false,
                    Some(image) if part == IMAGES && is_kept && !is_wanted => !self.set_aside(image, &mut report),
                    _ => is_kept || !self.remove_unused(part, &id, &mut report),
                };
                if needs_sources {
                    needed.extend(manifest.into_iter().flat_map(Manifest::into_sources));
                }
            }
        }
        Ok(report)
    }

    /// Removes an artifact, unless it is in use. Returns whether it is gone.
    pub(super) fn remove_unused(&self, part: &str, id: &str, report: &mut GcReport) -> bool {
        let (folder, what) = (self.dir.join(part).join(id), format!("{part}/{id}"));
        let lease = folder.join(LEASE);
        // An artifact without a lease file is damaged, and no process can hold a lease on it.
        let held = if lease.exists() { lock::try_exclusive(&lease).map(|held| held.map(Some)) } else { Ok(Some(None)) };
        match held {
            Ok(None) => {
                report.in_use.push(what);
                false
            }
            Ok(Some(_held)) => report.note(what, file_system::disk_bytes(&folder), self.discard(part, id)),
            Err(error) => report.note(what, 0, Err(error)),
        }
    }

    /// The idle time and disk usage of each artifact. A source artifact must stay as long as those derived from it, so
    /// their uses count as its own. Those that stay `anyway` count as just used.
    fn uses(&self, now: SystemTime, anyway: &BTreeSet<String>) -> Result<Vec<(Duration, u64)>, Error> {
        let (mut uses, mut unused_by_derived) = (Vec::new(), BTreeMap::new());
        // Visit derived artifacts before their sources.
        for part in [CLUSTERS, IMAGES, ROOTFS, DISKS] {
            for id in self.ids(part)? {
                let folder = self.dir.join(part).join(&id);
                let unused = unused_by_derived.get(&id).copied().into_iter().fold(unused(&folder, now), Duration::min);
                for source in Manifest::load(&folder).ok().flatten().into_iter().flat_map(Manifest::into_sources) {
                    let least = unused_by_derived.entry(source).or_insert(unused);
                    *least = unused.min(*least);
                }
                let unused = if anyway.contains(&id) { Duration::ZERO } else { unused };
                uses.push((unused, file_system::disk_bytes(&folder)));
            }
        }
        Ok(uses)
    }

    /// Removes the partial artifacts that killed processes have left in the store at `dir`, which can be gigabytes.
    /// Does nothing while another process builds or removes something. Returns whether anything was removed.
    ///
    /// # Errors
    /// Fails if the store cannot be opened, or something in it cannot be removed.
    pub fn remove_leftovers(dir: &Utf8Path) -> Result<bool, Error> {
        if !dir.join(TMP).exists() {
            return Ok(false);
        }
        let store = Self::open(dir)?;
        // Take the lock only if needed: some callers skip storing their artifact when they find it busy.
        if store.entries(TMP)?.is_empty() {
            return Ok(false);
        }
        let Some(_lock) = lock::exclusive_now(&store.dir.join("build.lock"))? else { return Ok(false) };
        store.sweep().map(|()| true)
    }

    /// Removes what earlier builds have left. The caller holds the store's lock, so no build is running.
    pub(crate) fn sweep(&self) -> Result<(), Error> {
        for name in self.entries(TMP)? {
            let path = self.dir.join(TMP).join(name);
            remove_tree(&path).map_err(Error::io("remove leftover", &path))?;
        }
        Ok(())
    }
}

/// The idle time at which artifacts must be removed so that the rest fits into `max_bytes`.
fn eviction_age(mut uses: Vec<(Duration, u64)>, max_bytes: u64) -> Duration {
    uses.sort_unstable();
    let mut all_bytes = 0;
    let first_too_many = uses.into_iter().find(|(_, bytes)| {
        all_bytes += bytes;
        all_bytes > max_bytes
    });
    first_too_many.map_or(Duration::MAX, |(unused, _)| unused)
}

/// How long an artifact has been unused. A last use in the future, after the clock was set back, counts as just now.
fn unused(folder: &Utf8Path, now: SystemTime) -> Duration {
    now.duration_since(last_used(folder)).unwrap_or_default()
}

/// When an artifact was last used, or the epoch if that is unknown.
fn last_used(folder: &Utf8Path) -> SystemTime {
    std::fs::metadata(folder.join(LEASE)).and_then(|meta| meta.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{DigestKind, FileEntry};

    #[test]
    fn least_recently_used_is_evicted_first() {
        let uses = || [(30, 4), (10, 2), (20, 3)].map(|(s, bytes)| (Duration::from_secs(s), bytes)).to_vec();
        assert_eq!(eviction_age(uses(), 9), Duration::MAX, "all of them fit");
        assert_eq!(eviction_age(uses(), 8), Duration::from_secs(30));
        assert_eq!(eviction_age(uses(), 5), Duration::from_secs(30));
        assert_eq!(eviction_age(uses(), 4), Duration::from_secs(20));
        assert_eq!(eviction_age(uses(), 1), Duration::from_secs(10));
    }

    /// Adds an artifact that was last used `unused_s` seconds ago.
    fn artifact(store: &Store, part: &str, id: &str, made_from: Option<String>, unused_s: u64) {
        let folder = store.dir().join(part).join(id);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("content"), vec![1; 1 << 20]).unwrap();
        let content = FileEntry::seal(&folder, "content", DigestKind::Quick).unwrap();
        Manifest::new(id, "mine", "", made_from, vec![content]).store(&folder).unwrap();
        let lease = std::fs::File::options().write(true).open(folder.join(LEASE)).unwrap();
        lease.set_modified(SystemTime::now() - Duration::from_secs(unused_s)).unwrap();
    }

    fn id(letters: &str) -> String {
        letters.repeat(16)
    }

    /// The image of a frozen cluster stays as long as the cluster, however long ago the image itself was used.
    #[tokio::test]
    async fn size_limit_spares_an_old_image_that_a_newer_cluster_needs() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        artifact(&store, IMAGES, &id("aa"), None, 1000);
        artifact(&store, CLUSTERS, &id("bb"), Some(id("aa")), 10);
        artifact(&store, CLUSTERS, &id("cc"), Some(id("aa")), 500);
        let report = store.gc(Duration::from_secs(3600), Some(5 << 19)).await.unwrap();
        assert_eq!(report.removed, [format!("{CLUSTERS}/{}", id("cc"))]);
    }

    #[tokio::test]
    async fn verify_skips_artifacts_being_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        artifact(&store, CLUSTERS, &id("aa"), None, 10);
        let folder = store.dir().join(CLUSTERS).join(id("aa"));
        let removing = lock::try_exclusive(&folder.join(LEASE)).unwrap().unwrap();
        std::fs::remove_file(folder.join("content")).unwrap();
        assert!(store.verify().await.unwrap().is_empty());
        drop(removing);
        assert_eq!(store.verify().await.unwrap()[0].faults.len(), 1);
    }

    #[tokio::test]
    async fn gc_continues_after_a_failed_removal() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        artifact(&store, CLUSTERS, &id("aa"), Some(id("cc")), 10);
        artifact(&store, CLUSTERS, &id("bb"), None, 10);
        artifact(&store, IMAGES, &id("cc"), None, 10);
        // A folder cannot be locked like a lease file.
        let lease = store.dir().join(CLUSTERS).join(id("aa")).join(LEASE);
        std::fs::remove_file(&lease).unwrap();
        std::fs::create_dir(&lease).unwrap();
        let report = store.gc(Duration::ZERO, None).await.unwrap();
        assert_eq!(report.removed, [format!("{CLUSTERS}/{}", id("bb"))], "what is there may need its image");
        let what = format!("{CLUSTERS}/{}: could not open lock", id("aa"));
        assert!(report.failed.len() == 1 && report.failed[0].starts_with(&what), "{report:?}");
    }

    #[test]
    fn leftovers_are_removed_once_no_build_is_running() {
        let dir = tempfile::tempdir().unwrap();
        let dir = Utf8Path::from_path(dir.path()).unwrap().join("images");
        assert!(!Store::remove_leftovers(&dir).unwrap() && !dir.exists());
        let store = Store::open(&dir).unwrap();
        let left = dir.join(TMP).join("left");
        std::fs::create_dir(&left).unwrap();
        std::fs::write(left.join("memory"), "half").unwrap();
        let building = lock::exclusive_now(&store.dir().join("build.lock")).unwrap().unwrap();
        assert!(!Store::remove_leftovers(&dir).unwrap() && left.exists());
        drop(building);
        assert!(Store::remove_leftovers(&dir).unwrap() && !left.exists());
        assert!(!Store::remove_leftovers(&dir).unwrap());
    }

    /// In a container, folders from its image can be removed but not moved. This simulates that with a second file
    /// system.
    #[tokio::test]
    async fn unmovable_artifact_is_removed_in_place() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        artifact(&store, ROOTFS, &id("aa"), None, 10);
        let tmp = store.dir().join(TMP);
        std::fs::remove_dir(&tmp).unwrap();
        std::os::unix::fs::symlink(elsewhere.path(), &tmp).unwrap();
        let report = store.gc(Duration::ZERO, None).await.unwrap();
        assert_eq!((report.removed, report.failed), (vec![format!("{ROOTFS}/{}", id("aa"))], Vec::new()));
        assert!(store.ids(ROOTFS).unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_copy_of_a_store_can_be_used_whatever_times_its_files_have() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        // The second one is damaged, too.
        for (letters, byte) in [("aa", 1), ("bb", 2)] {
            artifact(&store, ROOTFS, &id(letters), None, 10);
            let content = store.dir().join(ROOTFS).join(id(letters)).join("content");
            std::fs::remove_file(&content).unwrap();
            std::fs::write(&content, vec![byte; 1 << 20]).unwrap();
            std::fs::File::open(&content).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        let listed = store.infos(ROOTFS).unwrap();
        assert!(listed.len() == 2 && listed.iter().all(|info| info.fault.is_none()), "{listed:?}");
        let verified = store.verify().await.unwrap();
        assert_eq!(verified.iter().map(|found| found.faults.len()).collect::<Vec<_>>(), [0, 1]);
        let report = store.gc(Duration::from_secs(3600), None).await.unwrap();
        assert_eq!(report.removed, [format!("{ROOTFS}/{}", id("bb"))]);
        assert!(store.lease(ROOTFS, &id("aa")).unwrap().is_some());
        let manifest = Manifest::load(&store.dir().join(ROOTFS).join(id("aa"))).unwrap().unwrap();
        assert_eq!(manifest.files[0].mtime_ns, 0, "it is read only once");
    }
}
