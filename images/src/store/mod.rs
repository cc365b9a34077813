//! The content-addressed store of images.
//!
//! ```text
//! STORE/build.lock        held by the process that builds or removes something: one at a time
//! STORE/rootfs/KEY/       rootfs.tar, manifest.json, lease
//! STORE/images/ID/        root.raw, vmlinuz, initrd.img, manifest.json, lease
//! STORE/disks/ID/         disk.raw, origins.json, manifest.json, lease
//! STORE/clusters/ID/      the memory and the disk of every node, keys, manifest.json, lease
//! STORE/tmp/              builds and removals in progress; only leftovers if no process holds the lock
//! ```
//!
//! An artifact is built in `tmp`, sealed (made read-only, synced to disk, with size, time and digest in its manifest)
//! and then renamed to its identifier, which is a digest of all its inputs. So every artifact outside of `tmp` is
//! complete, and different variants never share a name. A file that has since been modified, truncated or lost is
//! detected by its size and time before every use, and by its digest in [`Store::verify`]. If only the time differs, as
//! in copies of a store, the digest decides.
//!
//! `root.raw` and `disk.raw` are mostly holes: their digests cover the non-zero blocks only. The files of frozen
//! clusters have a CRC-32, all others a plain SHA-256.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use serde::Serialize;

use crate::build::{BuildEvent, INITRD, KERNEL, OnEvent, Plan, ROOT, ROOTFS_MIB, ROOTFS_TAR, blocking};
use crate::disk::DISKS;
use crate::emulation::BuildEnvironment;
use crate::error::Error;
use crate::frozen_clusters::CLUSTERS;
use crate::lock::{self, Held};
use crate::manifest::{LEASE, Manifest, sync_folder};
use crate::namespaces::Builder;
use crate::payload::GuestBinary;
use crate::recipe::Recipe;
use crate::rootfs::RootfsSpec;
use crate::temp_folder::TempFolder;
use crate::tool::ToolRunner;
use crate::{elf, file_system};
use support::files::folder::{Folder, remove_tree};

mod named_labs;
mod upkeep;
pub use upkeep::{GcReport, ImageInfo, Verification};

/// Length of identifiers in hexadecimal digits (128 bits).
pub(crate) const ID_LEN: usize = 32;

/// Where the files of an image are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ImageFiles {
    /// The root file system, raw ext4: the base of overlays, never written to.
    pub root: Utf8PathBuf,
    pub kernel: Utf8PathBuf,
    pub initrd: Utf8PathBuf,
}

impl ImageFiles {
    fn within(folder: &Utf8Path) -> Self {
        Self { root: folder.join(ROOT), kernel: folder.join(KERNEL), initrd: folder.join(INITRD) }
    }
}

/// A complete image in the store. While it (or a clone) lives, no `gc` removes it.
#[derive(Debug, Clone, Serialize)]
pub struct Image {
    /// Identifier: a digest over the recipe, its binaries and how images are built.
    pub id: String,
    /// The recipe's name, with `@arm64` for that architecture. Several images may have the same.
    pub name: String,
    #[serde(flatten)]
    pub files: ImageFiles,
    /// Digest of the root file system's content; see [`crate::store`].
    pub root_sha256: String,
    /// Label of the k3s in it, as every output shows it.
    pub k3s: String,
    /// When it was built, RFC 3339.
    pub created: String,
    #[serde(skip)]
    #[expect(dead_code, reason = "held, not used: dropping the last clone lets a gc remove the image")]
    lease: Arc<Held>,
}
#[derive(Debug, Clone)]
pub struct Store {
    dir: Utf8PathBuf,
}

/// Names of the store's folders.
pub(crate) const IMAGES: &str = "images";
const ROOTFS: &str = "rootfs";
pub(crate) const TMP: &str = "tmp";
/// The name that a removed artifact gets inside its temporary folder.
const DISCARDED: &str = "discarded";

impl Store {
    /// Opens the store at `dir`, which is created if it is missing. Rejects folders on 9p or drvfs. Use
    /// [`file_system::probe_folder`] to check that the file system completes a sync.
    ///
    /// # Errors
    /// Fails if the folder cannot be created or cannot hold images.
    pub fn open(dir: &Utf8Path) -> Result<Self, Error> {
        std::fs::create_dir_all(dir).map_err(Error::io("create folder", dir))?;
        let dir = dir.canonicalize_utf8().map_err(Error::io("find folder", dir))?;
        file_system::check_folder_kind(&dir)?;
        for part in [IMAGES, ROOTFS, CLUSTERS, TMP] {
            let part = dir.join(part);
            std::fs::create_dir_all(&part).map_err(Error::io("create folder", &part))?;
        }
        // The store removes unused files from these folders, so none of them may be a symlink to unrelated files.
        let store = Folder::open(&dir).map_err(Error::io("open folder", &dir))?;
        // The folder of disks comes with the first disk, so that a read-only store without one can be opened.
        let disks = dir.join(DISKS).symlink_metadata().is_ok().then_some(DISKS);
        for part in [IMAGES, ROOTFS, CLUSTERS, TMP].into_iter().chain(disks) {
            store.folder(part).map_err(Error::io("store images in", dir.join(part)))?;
        }
        Ok(Self { dir })
    }
    pub fn dir(&self) -> &Utf8Path {
        &self.dir
    }

    /// The paths that the image of [`Store::ensure`] has in a store at `dir`, whether it has been built or not. Does no
    /// I/O.
    ///
    /// # Errors
    /// Fails if the binaries are not those that the recipe asks for.
    pub fn files_of(dir: &Utf8Path, recipe: &Recipe, binaries: &[GuestBinary]) -> Result<ImageFiles, Error> {
        Ok(ImageFiles::within(&dir.join(IMAGES).join(Plan::new(recipe, binaries)?.id)))
    }

    /// Returns the image of `recipe` with `binaries`, which is built if it is not in the store.
    ///
    /// If there are several callers, in this process or others, one builds and the others wait for it. Dropping the
    /// future cancels the build. An unfinished build leaves nothing that could be mistaken for an image.
    ///
    /// # Errors
    /// Fails if the image is missing and cannot be built. The message includes the end of the tool's log.
    pub async fn ensure(
        &self,
        recipe: &Recipe,
        binaries: &[GuestBinary],
        runner: &dyn ToolRunner,
        on_event: &(dyn Fn(BuildEvent) + Send + Sync),
    ) -> Result<Image, Error> {
        let start = Instant::now();
        let plan = Plan::new(recipe, binaries)?;
        if let Ok(Some(image)) = self.image(&plan.id) {
            // Earlier versions did not check this before they registered an image.
            let (tar, id) = (self.dir.join(ROOTFS).join(&plan.rootfs_key).join(ROOTFS_TAR), plan.id.clone());
            blocking(move || plan.check_start(&tar)).await?;
            on_event(BuildEvent::Hit { id });
            return Ok(image);
        }
        // A binary for another machine is refused before time is spent on installing packages.
        for (_, binary) in &plan.binaries {
            elf::check(&binary.path, recipe.arch)?;
        }
        let lock = lock::exclusive(&self.dir.join("build.lock"), || on_event(BuildEvent::Waiting)).await?;
        // Another process may have built the image while this one waited for the lock.
        if let Some(image) = self.usable_or_discard(IMAGES, &plan.id, on_event, Self::image)? {
            on_event(BuildEvent::Hit { id: plan.id });
            return Ok(image);
        }
        self.sweep()?;
        // Reports a lack of disk space now, not after a tool has run for a minute.
        let has_rootfs = self.dir.join(ROOTFS).join(&plan.rootfs_key).exists();
        file_system::require_free(&self.dir, plan.wanted_mib(has_rootfs))?;

        let tools = (&self.environment(recipe.arch, runner, on_event).await?, runner);
        let tar = self.rootfs(&plan.rootfs, tools, on_event).await?;
        let work = TempFolder::new(&self.dir)?;
        let files = plan.build_image(&tar, &work.dir, tools, on_event).await?;
        let name =
            if recipe.arch.is_unnamed() { recipe.name.clone() } else { format!("{}@{}", recipe.name, recipe.arch) };
        let manifest = Manifest::new(&plan.id, &name, &plan.k3s(), Some(plan.rootfs_key.clone()), files);
        let folder = self.register(IMAGES, work, &manifest)?;
        let image = self.image(&plan.id)?.ok_or_else(|| Error::Corrupt {
            path: folder,
            reason: "it was removed while being added to the store".to_owned(),
        })?;
        drop(lock);
        on_event(BuildEvent::Built { id: plan.id, elapsed_ms: start.elapsed().as_millis() as u64 });
        Ok(image)
    }

    /// Installs the packages of `recipe` and `more` into a root file system, unless the store has it already. With it,
    /// an image with any binary takes only seconds.
    pub async fn ensure_packages(
        &self,
        recipe: &Recipe,
        more: &[String],
        runner: &dyn ToolRunner,
        on_event: &(dyn Fn(BuildEvent) + Send + Sync),
    ) -> Result<(), Error> {
        let spec = RootfsSpec::of(recipe, more.iter().cloned());
        let _lock = lock::exclusive(&self.dir.join("build.lock"), || on_event(BuildEvent::Waiting)).await?;
        self.sweep()?;
        file_system::require_free(&self.dir, ROOTFS_MIB)?;
        let tools = (&self.environment(recipe.arch, runner, on_event).await?, runner);
        self.rootfs(&spec, tools, on_event).await.map(drop)
    }

    /// Detects which kind of user is building, and reports if builds have to run without namespaces. The caller holds
    /// the store's lock.
    async fn environment(
        &self,
        arch: Arch,
        runner: &dyn ToolRunner,
        on_event: OnEvent<'_>,
    ) -> Result<BuildEnvironment, Error> {
        let builder = Builder::here(&TempFolder::new(&self.dir)?.dir, runner).await?;
        if builder == Builder::RootOfContainer {
            on_event(BuildEvent::Step {
                what: "building without namespaces: root is not permitted to create them here".to_owned(),
            });
        }
        BuildEnvironment::find(builder, arch, &TempFolder::new(&self.dir)?.dir, runner).await
    }

    /// Returns the tar of a root file system, building it if it is missing. The caller holds the store's lock.
    async fn rootfs(
        &self,
        spec: &RootfsSpec,
        tools: (&BuildEnvironment, &dyn ToolRunner),
        on_event: OnEvent<'_>,
    ) -> Result<Utf8PathBuf, Error> {
        let key = spec.key();
        if let Some(tar) = self.usable_or_discard(ROOTFS, &key, on_event, Self::rootfs_tar)? {
            return Ok(tar);
        }
        let work = TempFolder::new(&self.dir)?;
        let files = spec.build(&work.dir, tools, on_event).await?;
        let name = format!("{} + {} packages", spec.suite, spec.packages.len());
        Ok(self.register(ROOTFS, work, &Manifest::new(&key, &name, "", None, files))?.join(ROOTFS_TAR))
    }

    /// The image `id` with a lease on it; `None` if it is not in the store or is being removed.
    ///
    /// # Errors
    /// Fails if it is in the store but its files differ from its manifest.
    pub fn image(&self, id: &str) -> Result<Option<Image>, Error> {
        let Some((folder, manifest, lease)) = self.lease(IMAGES, id)? else { return Ok(None) };
        let root_sha256 = manifest.digest_of(ROOT).unwrap_or_default().to_owned();
        Ok(Some(Image {
            id: manifest.id,
            name: manifest.name,
            files: ImageFiles::within(&folder),
            root_sha256,
            k3s: manifest.k3s,
            created: manifest.created,
            lease: Arc::new(lease),
        }))
    }

    fn rootfs_tar(&self, key: &str) -> Result<Option<Utf8PathBuf>, Error> {
        // The lease need not be kept: only builds use the tar, and they hold the store's lock.
        Ok(self.lease(ROOTFS, key)?.map(|(folder, ..)| folder.join(ROOTFS_TAR)))
    }

    pub(crate) fn lease(&self, part: &str, id: &str) -> Result<Option<(Utf8PathBuf, Manifest, Held)>, Error> {
        let folder = self.dir.join(part).join(id);
        // The id may come from a frozen lab of another machine, and must not become a path outside the store.
        if !is_id(id) || !folder.exists() {
            return Ok(None);
        }
        let path = folder.join(LEASE);
        let lease = match lock::shared_upgradable(&path) {
            Ok(Some(lease)) => lease,
            Ok(None) => return Ok(None),
            Err(Error::Io(error)) if error.source.kind() == std::io::ErrorKind::NotFound => {
                // Either the artifact is damaged, or it has been removed since its folder was seen.
                return match Manifest::load(&folder)? {
                    None => Ok(None),
                    Some(_) => Err(Error::Corrupt { path: folder, reason: "the lease file is missing".to_owned() }),
                };
            }
            Err(error) => return Err(error),
        };
        // A removal renames the folder away first; only the lease prevents that.
        let Some(mut manifest) = Manifest::load(&folder)? else { return Ok(None) };
        if let Some(reason) = manifest.check(&folder) {
            return Err(Error::Corrupt { path: folder, reason });
        }
        // The time of last use only matters for `gc`, so the image is usable even if the time cannot be set.
        if let Err(error) = std::fs::File::open(&path).and_then(|file| file.set_modified(SystemTime::now())) {
            tracing::debug!(%path, %error, "failed to record the time of last use");
        }
        Ok(Some((folder, manifest, lease)))
    }

    /// Returns the result of `find`. A damaged artifact is discarded and reported, and the result is then `None`. The
    /// caller holds the store's lock.
    pub(crate) fn usable_or_discard<T>(
        &self,
        part: &str,
        id: &str,
        on_event: OnEvent<'_>,
        find: impl Fn(&Self, &str) -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        match find(self, id) {
            Err(Error::Corrupt { reason, .. }) => {
                self.discard(part, id)?;
                on_event(BuildEvent::Discarded { id: id.to_owned(), reason });
                Ok(None)
            }
            other => other,
        }
    }

    /// Moves the artifact in `work` to its place in the store, under its identifier. The caller holds the store's lock.
    pub(crate) fn register(&self, part: &str, work: TempFolder, manifest: &Manifest) -> Result<Utf8PathBuf, Error> {
        work.keep_only(manifest)?;
        manifest.store(&work.dir)?;
        let folder = self.dir.join(part).join(&manifest.id);
        // A rename onto a folder that is not empty fails, so no registered artifact is ever replaced.
        std::fs::rename(&work.dir, &folder).map_err(Error::io("register", &folder))?;
        sync_folder(&self.dir.join(part))?;
        Ok(folder)
    }

    /// Like [`Store::register`], but replaces an existing artifact with the same identifier. The old one is deleted
    /// once the new one is in place. If the process is killed meanwhile, one of the two remains.
    pub(crate) fn replace(&self, part: &str, work: TempFolder, manifest: &Manifest) -> Result<(), Error> {
        work.keep_only(manifest)?;
        manifest.store(&work.dir)?;
        let folder = self.dir.join(part).join(&manifest.id);
        match exchange(&work.dir, &folder) {
            // The old artifact is now the temporary folder, and is removed with it.
            Ok(()) => {}
            Err(Errno::NOENT) => std::fs::rename(&work.dir, &folder).map_err(Error::io("register", &folder))?,
            // Some network file systems cannot exchange two names (renameat2(2)), and containers cannot for a folder
            // from their image. In that case, a killed process may leave neither artifact.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::XDEV) => {
                self.replace_by_two_renames(part, &work, manifest)?;
            }
            Err(error) => return Err(Error::io("register", &folder)(error.into())),
        }
        sync_folder(&self.dir.join(part))
    }

    /// Moves the old artifact out of its place, and then the new one in.
    fn replace_by_two_renames(&self, part: &str, work: &TempFolder, manifest: &Manifest) -> Result<(), Error> {
        let folder = self.dir.join(part).join(&manifest.id);
        let old = self.move_to_temp(part, &manifest.id)?;
        std::fs::rename(&work.dir, &folder).map_err(|error| {
            // Restore the old artifact, if there was one.
            let _ = std::fs::rename(old.dir.join(DISCARDED), &folder);
            Error::io("register", &folder)(error)
        })
    }

    /// Removes an artifact, if it is there: it is moved out of its place before its files are deleted. The caller holds
    /// the store's lock.
    pub(crate) fn discard(&self, part: &str, id: &str) -> Result<(), Error> {
        self.move_to_temp(part, id).map(drop)
    }

    /// Moves an artifact, if it exists, into a temporary folder. If it cannot be moved, it is removed in place.
    fn move_to_temp(&self, part: &str, id: &str) -> Result<TempFolder, Error> {
        use std::io::ErrorKind::{CrossesDevices, NotFound};
        let folder = self.dir.join(part).join(id);
        let work = TempFolder::new(&self.dir)?;
        let result = match std::fs::rename(&folder, work.dir.join(DISCARDED)) {
            // In a container, a folder from the container's image cannot be moved (overlayfs), but its contents can be
            // removed.
            Err(error) if error.kind() == CrossesDevices => remove_tree(&folder),
            Err(error) if error.kind() == NotFound => Ok(()),
            moved => moved,
        };
        result.map(|()| work).map_err(Error::io("remove", &folder))
    }

    fn entries(&self, part: &str) -> Result<Vec<String>, Error> {
        let folder = self.dir.join(part);
        let mut names = Vec::new();
        if part == DISKS && !folder.exists() {
            return Ok(names);
        }
        for entry in folder.read_dir_utf8().map_err(Error::io("read folder", &folder))? {
            names.push(entry.map_err(Error::io("read folder", &folder))?.file_name().to_owned());
        }
        names.sort();
        Ok(names)
    }

    /// Identifiers of the registered artifacts in one of the store's folders.
    pub(crate) fn ids(&self, part: &str) -> Result<Vec<String>, Error> {
        Ok(self.entries(part)?.into_iter().filter(|name| is_id(name)).collect())
    }
}

/// Atomically exchanges two folders.
fn exchange(one: &Utf8Path, other: &Utf8Path) -> Result<(), Errno> {
    renameat_with(CWD, one.as_std_path(), CWD, other.as_std_path(), RenameFlags::EXCHANGE)
}

/// Whether a text is the identifier of an artifact.
pub(crate) fn is_id(text: &str) -> bool {
    text.len() == ID_LEN && text.bytes().all(|b| b.is_ascii_hexdigit())
}

pub(crate) fn rfc3339(time: jiff::Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
