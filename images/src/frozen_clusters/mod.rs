//! Frozen clusters: the memory and disks of VMs whose cluster has formed, stored so that later runs can start from them.
//!
//! They contain the keys of that cluster, so only their owner can open their folders.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use camino::{Utf8Path, Utf8PathBuf};
use rustix::fs::{FlockOperation, flock};

use crate::error::Error;
use crate::file_system;
use crate::lock::{self, Held};
use crate::manifest::{DigestKind, FileEntry, LEASE, Manifest, side_by_side};
use crate::store::{ImageInfo, Store};
use crate::temp_folder::TempFolder;

/// The store's folder for frozen clusters.
pub(crate) const CLUSTERS: &str = "clusters";

/// A frozen cluster. While this value or a clone lives, no other process removes or replaces the cluster.
#[derive(Debug, Clone)]
pub struct FrozenCluster {
    pub(crate) folder: Utf8PathBuf,
    pub(crate) manifest: Manifest,
    lease: Arc<Held>,
}

impl FrozenCluster {
    /// The file that describes a frozen lab. Other frozen clusters do not have it.
    pub const LAB_FILE: &str = "lab.json";

    /// Whether this is the only lease on the cluster. The caller must hold the store's lock, which every request for an
    /// exclusive lease requires.
    fn try_lock_exclusive(&self) -> bool {
        let lease = self.lease.file();
        // flock(2): this replaces the shared lock, which is lost if another process also holds one.
        let alone = flock(lease, FlockOperation::NonBlockingLockExclusive).is_ok();
        if !alone && let Err(error) = flock(lease, FlockOperation::NonBlockingLockShared) {
            tracing::warn!(folder = %self.folder, %error, "lost the lease on a frozen cluster");
        }
        alone
    }

    /// Its identifier in the store.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.manifest.id
    }

    /// When it was frozen, RFC 3339.
    #[must_use]
    pub fn created(&self) -> &str {
        &self.manifest.created
    }

    /// The total size of its files in MiB.
    #[must_use]
    pub fn mib(&self) -> u64 {
        self.manifest.files.iter().map(|file| file.size).sum::<u64>().div_ceil(1024 * 1024)
    }

    /// Whether it has a file of this name.
    #[must_use]
    pub fn has(&self, file: &str) -> bool {
        self.manifest.files.iter().any(|entry| entry.name == file)
    }

    /// The path of one of its files.
    #[must_use]
    pub fn path(&self, file: &str) -> Utf8PathBuf {
        self.folder.join(file)
    }

    /// Reads one of its files as text.
    pub fn text(&self, file: &str) -> Result<String, Error> {
        let path = self.path(file);
        std::fs::read_to_string(&path).map_err(Error::io("read", path))
    }

    /// Reads every byte, and compares it with what was registered.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the first difference.
    pub fn check(&self) -> Result<(), Error> {
        match self.manifest.check_content(&self.folder).into_iter().next() {
            Some(reason) => Err(Error::Corrupt { path: self.folder.clone(), reason }),
            None => Ok(()),
        }
    }
}

/// The identifier of a frozen cluster, and what it was made from.
#[derive(Debug, Clone)]
pub struct ClusterName {
    /// A digest of everything that determines its machines.
    pub id: String,
    /// The scenario that formed it.
    pub scenario: String,
    /// The k3s that it runs, as every output shows it.
    pub k3s: String,
    /// The identifier of its machines' image.
    pub image: String,
}

impl ClusterName {
    /// Follows the scenario's name if the files are a recording of a machine's disk writes. Those are kept like frozen
    /// clusters.
    pub const RECORDING_SUFFIX: &str = ", recorded";
}

/// A temporary folder for a cluster that is about to be frozen. Dropping it removes the folder, unless the cluster was registered.
#[derive(Debug)]
pub struct NewCluster {
    store: Store,
    work: TempFolder,
    disks: Vec<String>,
    #[expect(dead_code, reason = "held to keep other processes from changing the store")]
    lock: Held,
}

impl Store {
    /// The frozen cluster `id`, if there is one.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if its files differ from its manifest; otherwise the operating system's error.
    pub fn cluster(&self, id: &str) -> Result<Option<FrozenCluster>, Error> {
        let leased = self.lease(CLUSTERS, id)?;
        Ok(leased.map(|(folder, manifest, lease)| FrozenCluster { folder, manifest, lease: Arc::new(lease) }))
    }

    /// The frozen clusters of this name, newest first, each with the text of `file` if it has one. This does not count
    /// as a use.
    pub fn clusters_named(&self, name: &str, file: &str) -> Result<Vec<(ImageInfo, Option<String>)>, Error> {
        let folder = self.dir().join(CLUSTERS);
        let text = |cluster: &ImageInfo| std::fs::read_to_string(folder.join(&cluster.id).join(file)).ok();
        let named = self.clusters()?.into_iter().filter(|cluster| cluster.name == name);
        Ok(named.map(|cluster| (text(&cluster), cluster)).map(|(text, cluster)| (cluster, text)).collect())
    }

    /// Creates a temporary folder for a cluster of at most `mib_max` MiB. `None` while another process builds or
    /// removes something in the store.
    ///
    /// # Errors
    /// Fails if there is not enough disk space, or the store is not writable.
    pub fn new_cluster(&self, mib_max: u64) -> Result<Option<NewCluster>, Error> {
        let lock = lock::exclusive_now(&self.dir().join("build.lock"))?;
        lock.map(|lock| self.create_temp_cluster(lock, mib_max)).transpose()
    }

    /// As [`Store::new_cluster`], but waits until no other process builds or removes anything.
    pub async fn wait_new_cluster(&self, mib_max: u64) -> Result<NewCluster, Error> {
        self.create_temp_cluster(lock::exclusive(&self.dir().join("build.lock"), || ()).await?, mib_max)
    }

    fn create_temp_cluster(&self, lock: Held, mib_max: u64) -> Result<NewCluster, Error> {
        // A process that was killed while freezing a cluster may have left guest memory and keys behind.
        self.sweep()?;
        file_system::require_free(self.dir(), mib_max)?;
        let work = TempFolder::new(self.dir())?;
        only_for_its_owner(&work.dir)?;
        Ok(NewCluster { store: self.clone(), work, disks: Vec::new(), lock })
    }

    /// Removes an unusable frozen cluster, unless it is in use elsewhere, or another process builds or removes
    /// something in the store. `own` is the caller's own lease, if any. Returns whether the cluster is gone.
    pub fn discard_cluster(&self, id: &str, own: Option<&FrozenCluster>) -> Result<bool, Error> {
        let Some(_lock) = lock::exclusive_now(&self.dir().join("build.lock"))? else { return Ok(false) };
        let lease = self.dir().join(CLUSTERS).join(id).join(LEASE);
        let _alone = match own {
            Some(own) if own.try_lock_exclusive() => None,
            Some(_) => return Ok(false),
            // Without a lease file, there is no holder.
            None if !lease.exists() => None,
            None => match lock::try_exclusive(&lease)? {
                Some(alone) => Some(alone),
                None => return Ok(false),
            },
        };
        self.discard(CLUSTERS, id).map(|()| true)
    }
}

impl NewCluster {
    /// The folder that its files are written into.
    #[must_use]
    pub fn dir(&self) -> &Utf8Path {
        &self.work.dir
    }

    /// Notes the disks and further images that its machines are based on, so that `gc` keeps them as long as the cluster.
    #[must_use]
    pub fn based_on(mut self, ids: impl IntoIterator<Item = String>) -> Self {
        self.disks.extend(ids);
        self
    }

    /// Moves the files into the store under `name`, in place of a cluster that is there.
    ///
    /// # Errors
    /// Fails if that cluster is in use, or the files cannot be read or registered.
    pub fn register(self, name: &ClusterName, files: &[String]) -> Result<(), Error> {
        let lease = self.store.dir().join(CLUSTERS).join(&name.id).join(LEASE);
        let in_use = || Error::io("replace the cluster locked by", &lease)(std::io::ErrorKind::ResourceBusy.into());
        let _alone = if lease.exists() { Some(lock::try_exclusive(&lease)?.ok_or_else(in_use)?) } else { None };
        let manifest = self.sealed(name, files)?;
        self.store.replace(CLUSTERS, self.work, &manifest)
    }

    /// As [`NewCluster::register`], but waits until an existing cluster is no longer in use: runs that start from
    /// it open its files by name.
    pub async fn replace(self, name: &ClusterName, files: &[String]) -> Result<(), Error> {
        let manifest = self.sealed(name, files)?;
        let lease = self.store.dir().join(CLUSTERS).join(&name.id).join(LEASE);
        let _alone = if lease.exists() { Some(lock::exclusive(&lease, || ()).await?) } else { None };
        self.store.replace(CLUSTERS, self.work, &manifest)
    }

    fn sealed(&self, name: &ClusterName, files: &[String]) -> Result<Manifest, Error> {
        let seal = |file: &String| FileEntry::seal(&self.work.dir, file, DigestKind::Quick);
        let sealed = side_by_side(files, seal).into_iter().collect::<Result<_, _>>()?;
        let manifest = Manifest::new(&name.id, &name.scenario, &name.k3s, Some(name.image.clone()), sealed);
        Ok(Manifest { disks: self.disks.clone(), ..manifest })
    }
}

pub(crate) fn only_for_its_owner(folder: &Utf8Path) -> Result<(), Error> {
    let mode = std::fs::Permissions::from_mode(0o700);
    std::fs::set_permissions(folder, mode).map_err(Error::io("set the permissions of", folder))
}

#[cfg(test)]
mod tests;
