//! Archives that move a frozen cluster and its backing image to another host.
//!
//! An archive is a tar file with one folder for the image and one for the cluster, each starting with the manifest,
//! followed by the files it lists. Archives are untrusted: nothing in them decides where a file is written, and their
//! content is verified against the manifest before it enters the store.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use tar::{Entries, Entry};

use crate::build::ROOT;
use crate::error::Error;
use crate::file_system;
use crate::frozen_clusters::{CLUSTERS, FrozenCluster, only_for_its_owner};
use crate::lock;
use crate::manifest::{FileEntry, MANIFEST, Manifest};
use crate::store::{ID_LEN, IMAGES, Image, Store, is_id};
use crate::temp_folder::TempFolder;

/// The largest manifest that is read.
const MANIFEST_MAX_BYTES: u64 = 1024 * 1024;
/// The largest file that is written: guests have disks and memory of some GiB.
const FILE_MAX_BYTES: u64 = 1 << 40;
/// How many MiB stay free when a file is written.
const SPARE_MIB: u64 = 256;
/// Zeros in blocks of this size are not written, so that they take no space on the disk.
const BLOCK_BYTES: usize = 64 * 1024;

impl Store {
    /// Writes a frozen cluster and its backing image as an archive.
    pub fn export(&self, cluster: &FrozenCluster, image: &Image, out: impl Write) -> Result<(), Error> {
        let gone = || Error::Corrupt { path: image.files.root.clone(), reason: "the image is missing".to_owned() };
        let (folder, image_manifest, _lease) = self.lease(IMAGES, &image.id)?.ok_or_else(gone)?;
        // An image built elsewhere from the same recipe may have other packages, so the image is identified by its
        // content.
        let id = content_id(image);
        let image_manifest = Manifest { id: id.clone(), made_from: None, ..image_manifest };
        let cluster_manifest = Manifest { made_from: Some(id), ..cluster.manifest.clone() };
        let mut archive = tar::Builder::new(out);
        add(&mut archive, (IMAGES, &image_manifest), &folder)?;
        add(&mut archive, (CLUSTERS, &cluster_manifest), &cluster.folder)?;
        let finished = archive.into_inner().and_then(|mut out| out.flush());
        finished.map_err(Error::io("archive", &cluster.folder))
    }

    /// Reads an archive written by [`Store::export`], and registers the image and the cluster unless the store already
    /// has them. The files of a known image are not unpacked. `id_of` returns the only identifier that a cluster of a
    /// given name may have. Returns the cluster's name and, if the store keeps a different state of it, when that was
    /// frozen. Returns `None` while another process builds or removes something in the store.
    ///
    /// # Errors
    /// [`Error::Archive`] if the archive is invalid or damaged. Also fails if there is not enough disk space.
    pub fn import(
        &self,
        archive: impl Read,
        id_of: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<(String, Option<String>)>, Error> {
        let Some(_lock) = lock::exclusive_now(&self.dir().join("build.lock"))? else { return Ok(None) };
        self.sweep()?;
        let mut archive = tar::Archive::new(archive);
        let mut entries = archive.entries().map_err(|error| unreadable(&error))?;
        let image_manifest = read_manifest(&mut entries, IMAGES, &id_of)?;
        let image = self.find_image(|other| files_of(other).eq(files_of(&image_manifest)))?;
        if image.is_some() {
            image_manifest.files.iter().try_for_each(|_| next_file(&mut entries, IMAGES).map(drop))?;
        } else {
            self.unpack(&mut entries, IMAGES, &image_manifest)?;
        }
        let mut manifest = read_manifest(&mut entries, CLUSTERS, &id_of)?;
        manifest.made_from = Some(image.as_ref().map_or(image_manifest.id, |image| image.id.clone()));
        if let Ok(Some(there)) = self.cluster(&manifest.id) {
            // A run id, recognisable by its capitals, identifies exactly one lab, which may have been frozen again here
            // since.
            let is_run = manifest.name.bytes().any(|byte| byte.is_ascii_uppercase());
            let is_other = !files_of(&there.manifest).eq(files_of(&manifest));
            if !is_run && is_other {
                return Err(refused("a different frozen lab with this name already exists; see `harness image list`"));
            }
            if there.check().is_ok() {
                return Ok(Some((manifest.name, is_other.then(|| there.created().to_owned()))));
            }
            drop(there);
            self.discard(CLUSTERS, &manifest.id)?;
        }
        self.unpack(&mut entries, CLUSTERS, &manifest)?;
        Ok(Some((manifest.name, None)))
    }

    /// Unpacks the files of an artifact, and registers it. An existing artifact is kept, unless it is damaged.
    fn unpack<R: Read>(&self, entries: &mut Entries<'_, R>, part: &str, manifest: &Manifest) -> Result<(), Error> {
        let work = TempFolder::new(self.dir())?;
        if part == CLUSTERS {
            only_for_its_owner(&work.dir)?;
        }
        for file in &manifest.files {
            let (id, name, mut entry) = next_file(entries, part)?;
            if (&id, &name) != (&manifest.id, &file.name) {
                return Err(refused(&format!("{} is missing", file.name)));
            }
            // Holes are not counted: they take no space.
            let stored = entry.header().entry_size().map_err(|error| unreadable(&error))?;
            file_system::require_free(self.dir(), (stored >> 20).saturating_add(SPARE_MIB))?;
            write_sparse(&mut entry, &work.dir, file)?;
        }
        // Files with a CRC were already verified while they were written.
        let mut unread = manifest.files.iter().filter(|file| file.crc32.is_none());
        if let Some(fault) = unread.find_map(|file| file.check_content(&work.dir)) {
            return Err(damaged(&fault));
        }
        match self.lease(part, &manifest.id) {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => {}
            Err(Error::Corrupt { .. }) => self.discard(part, &manifest.id)?,
            Err(error) => return Err(error),
        }
        self.register(part, work, manifest).map(drop)
    }

    /// Finds the image whose root file system has this digest, whichever host built it.
    ///
    /// # Errors
    /// Fails if the image is in the store but damaged.
    pub fn image_with_content(&self, id: &str, root_sha256: &str) -> Result<Option<Image>, Error> {
        let named = self.image(id);
        if let Ok(Some(image)) = &named
            && image.root_sha256 == root_sha256
        {
            return named;
        }
        let found = self.find_image(|manifest| manifest.digest_of(ROOT) == Some(root_sha256))?;
        if found.is_none() {
            // An image that is there but damaged is an error: `None` would mean that it is missing.
            named.and_then(|_| self.image(root_sha256.get(..ID_LEN).unwrap_or_default()))?;
        }
        Ok(found)
    }

    /// The first intact image whose manifest matches.
    fn find_image(&self, is_match: impl Fn(&Manifest) -> bool) -> Result<Option<Image>, Error> {
        let like = |id: &String| {
            let manifest = Manifest::load(&self.dir().join(IMAGES).join(id));
            manifest.is_ok_and(|manifest| manifest.is_some_and(|manifest| is_match(&manifest)))
        };
        Ok(self.ids(IMAGES)?.iter().filter(|id| like(id)).find_map(|id| self.image(id).ok().flatten()))
    }
}

/// The identity of an artifact's files, without their modification times.
fn files_of(manifest: &Manifest) -> impl Iterator<Item = (&str, u64, &str, Option<u32>)> {
    manifest.files.iter().map(|file| (file.name.as_str(), file.size, file.sha256.as_str(), file.crc32))
}

fn refused(reason: &str) -> Error {
    Error::Archive(reason.to_owned())
}

fn unreadable(error: &io::Error) -> Error {
    Error::Archive(format!("failed to read it: {error}"))
}

fn damaged(fault: &str) -> Error {
    refused(&format!("the contents are corrupt: {fault}"))
}

/// The next file of an archive, as artifact id, file name and entry. It must belong to this part of the store.
fn next_file<'a, R: Read>(entries: &mut Entries<'a, R>, part: &str) -> Result<(String, String, Entry<'a, R>), Error> {
    let entry = entries.next().ok_or_else(|| refused("no frozen lab found"))?;
    let entry = entry.map_err(|error| unreadable(&error))?;
    let path = entry.path().map_err(|error| unreadable(&error))?.into_owned();
    let place = path.to_str().and_then(|path| path.strip_prefix(part)?.strip_prefix('/')?.split_once('/'));
    match place {
        Some((id, file)) if is_id(id) && !file.contains('/') => Ok((id.to_owned(), file.to_owned(), entry)),
        _ => Err(refused("not a frozen lab")),
    }
}

/// Reads the manifest of an artifact. An archive must not choose the identifier: other runs would mistake its image for
/// a locally built one.
fn read_manifest<R: Read>(
    entries: &mut Entries<'_, R>,
    part: &str,
    id_of: &impl Fn(&str) -> Option<String>,
) -> Result<Manifest, Error> {
    let (id, file, entry) = next_file(entries, part)?;
    if file != MANIFEST {
        return Err(refused("not a frozen lab"));
    }
    let mut text = Vec::new();
    entry.take(MANIFEST_MAX_BYTES).read_to_end(&mut text).map_err(|error| unreadable(&error))?;
    let manifest = Manifest::parse(&text, &id).map_err(|why| refused(&why))?;
    if let Some(file) = manifest.files.iter().find(|file| file.size > FILE_MAX_BYTES) {
        return Err(refused(&format!("{} is too large ({} bytes)", file.name, file.size)));
    }
    let is_root = |file: &&FileEntry| file.name == ROOT && file.sparse && file.crc32.is_none();
    let own = match part {
        IMAGES => manifest.files.iter().find(is_root).map(|root| root.sha256.chars().take(ID_LEN).collect()),
        _ => id_of(&manifest.name),
    };
    if own.as_deref() == Some(id.as_str()) {
        Ok(manifest)
    } else {
        Err(refused("the identifier does not match the contents"))
    }
}

/// The identifier of an image from another machine.
fn content_id(image: &Image) -> String {
    image.root_sha256.chars().take(ID_LEN).collect()
}

/// Adds a manifest and the files that it names.
fn add<W: Write>(
    archive: &mut tar::Builder<W>,
    (part, manifest): (&str, &Manifest),
    folder: &Utf8Path,
) -> Result<(), Error> {
    let place = Utf8PathBuf::from(part).join(&manifest.id);
    let failed = |error: io::Error| Error::io("archive", folder)(error);
    let text = serde_json::to_vec(manifest).map_err(|error| failed(error.into()))?;
    let mut header = tar::Header::new_gnu();
    header.set_size(text.len() as u64);
    header.set_mode(0o600);
    archive.append_data(&mut header, place.join(MANIFEST), &*text).map_err(failed)?;
    for file in &manifest.files {
        let path = folder.join(&file.name);
        let mut opened = File::open(&path).map_err(Error::io("open", &path))?;
        archive.append_file(place.join(&file.name), &mut opened).map_err(failed)?;
    }
    Ok(())
}

/// Writes a file as listed in the manifest, with holes for blocks of zeros. A CRC is verified while writing, to avoid
/// reading the file again.
fn write_sparse(from: &mut impl Read, folder: &Utf8Path, listed: &FileEntry) -> Result<(), Error> {
    let path = folder.join(&listed.name);
    let failed = |error| Error::io("write", &path)(error);
    let mut file = File::create_new(&path).map_err(failed)?;
    let mut from = from.take(listed.size.saturating_add(1));
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let (mut written, mut crc) = (0, crc32fast::Hasher::new());
    loop {
        block.clear();
        let read = from.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block);
        if read.map_err(|error| unreadable(&error))? == 0 {
            break;
        }
        written += block.len() as u64;
        crc.update(&block);
        if block.iter().all(|byte| *byte == 0) {
            file.seek_relative(i64::try_from(block.len()).unwrap_or_default()).map_err(failed)?;
        } else {
            file.write_all(&block).map_err(failed)?;
        }
    }
    if written != listed.size {
        return Err(refused(&format!("{} has the wrong size: expected {} bytes", listed.name, listed.size)));
    }
    let found = crc.finalize();
    if let Some(crc) = listed.crc32.filter(|crc| *crc != found) {
        return Err(damaged(&format!("wrong checksum for {}: expected {crc:08x}, found {found:08x}", listed.name)));
    }
    let modified = SystemTime::UNIX_EPOCH + Duration::from_nanos(u64::try_from(listed.mtime_ns).unwrap_or_default());
    let sealed = file
        .set_len(listed.size)
        .and_then(|()| file.set_permissions(std::fs::Permissions::from_mode(0o444)))
        .and_then(|()| file.set_modified(modified))
        .and_then(|()| file.sync_all());
    sealed.map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterName;
    use crate::manifest::DigestKind;

    fn store(dir: &tempfile::TempDir) -> Store {
        Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap()
    }

    /// An image with a root file system that is mostly holes, and a cluster of its machines.
    fn frozen(store: &Store, root: &[u8]) -> (FrozenCluster, Image) {
        frozen_as("run-1", store, root)
    }

    fn frozen_as(name: &str, store: &Store, root: &[u8]) -> (FrozenCluster, Image) {
        let (image, cluster) = ("ab".repeat(16), "cd".repeat(16));
        let work = TempFolder::new(store.dir()).unwrap();
        let file = File::create_new(work.dir.join(ROOT)).unwrap();
        file.set_len(64 << 20).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, root, 5 << 20).unwrap();
        let sealed = FileEntry::seal(&work.dir, ROOT, DigestKind::Sparse).unwrap();
        store.register(IMAGES, work, &Manifest::new(&image, "debian", "v1", None, vec![sealed])).unwrap();
        let place = store.new_cluster(1).unwrap().unwrap();
        std::fs::write(place.dir().join("a.memory"), "all of it").unwrap();
        let name = ClusterName { id: cluster.clone(), scenario: name.to_owned(), k3s: "v1".to_owned(), image };
        place.register(&name, &["a.memory".to_owned()]).unwrap();
        (store.cluster(&cluster).unwrap().unwrap(), store.image(&name.image).unwrap().unwrap())
    }

    fn of_lab(name: &str) -> Option<String> {
        name.eq_ignore_ascii_case("run-1").then(|| "cd".repeat(16))
    }

    fn exported(store: &Store, frozen: &(FrozenCluster, Image)) -> Vec<u8> {
        let mut archive = Vec::new();
        store.export(&frozen.0, &frozen.1, &mut archive).unwrap();
        archive
    }

    #[test]
    fn cluster_imports_on_a_host_that_rebuilt_the_image() {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (here, there) = (store(&here), store(&there));
        let taken = frozen(&here, b"packages of Monday");
        let archive = exported(&here, &taken);
        assert!(archive.len() < 1 << 20, "holes are not in it: {}", archive.len());
        drop(frozen(&there, b"packages of Tuesday"));
        for _ in 0..2 {
            assert_eq!(there.import(&*archive, of_lab).unwrap(), Some(("run-1".to_owned(), None)));
        }
        let cluster = there.cluster(taken.0.id()).unwrap().unwrap();
        cluster.check().unwrap();
        assert_eq!(cluster.text("a.memory").unwrap(), "all of it");
        assert_eq!(cluster.path("").metadata().unwrap().permissions().mode() & 0o777, 0o700, "it has keys in it");
        let out_of_the_store = here.dir().join(IMAGES).join(&taken.1.id);
        assert!(there.image(out_of_the_store.as_str()).unwrap().is_none(), "a path was taken for an identifier");
        let image = there.image_with_content(&taken.1.id, &taken.1.root_sha256).unwrap().unwrap();
        assert_eq!(image.root_sha256, taken.1.root_sha256);
        let root = image.files.root.metadata().unwrap();
        assert!(std::os::unix::fs::MetadataExt::blocks(&root) < 1024, "its holes take space");
    }

    /// Imports a lab of this name where one of that name was frozen in another state.
    fn imported_beside_another(scenario: &str) -> Result<Option<(String, Option<String>)>, Error> {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (here, there) = (store(&here), store(&there));
        let archive = exported(&here, &frozen_as(scenario, &here, b"packages"));
        let (cluster, image) = frozen_as(scenario, &there, b"packages");
        let name = ClusterName {
            id: cluster.id().to_owned(),
            scenario: scenario.to_owned(),
            k3s: "v1".to_owned(),
            image: image.id,
        };
        drop(cluster);
        assert!(there.discard_cluster(&name.id, None).unwrap());
        let place = there.new_cluster(1).unwrap().unwrap();
        std::fs::write(place.dir().join("a.memory"), "of another one").unwrap();
        place.register(&name, &["a.memory".to_owned()]).unwrap();
        let imported = there.import(&*archive, of_lab);
        assert_eq!(there.cluster(&name.id).unwrap().unwrap().text("a.memory").unwrap(), "of another one");
        imported
    }

    #[test]
    fn different_lab_with_the_same_name_is_not_mistaken_for_the_archived_one() {
        let error = imported_beside_another("run-1").unwrap_err().to_string();
        assert!(error.contains("a different frozen lab with this name already exists"), "{error}");
    }

    #[test]
    fn lab_frozen_again_locally_is_distinguished_from_the_archived_one() {
        let (name, frozen_here) = imported_beside_another("RUN-1").unwrap().unwrap();
        assert!(name == "RUN-1" && frozen_here.is_some(), "{name} {frozen_here:?}");
    }

    #[test]
    fn existing_intact_image_is_not_unpacked() {
        for is_intact in [true, false] {
            let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let (here, there) = (store(&here), store(&there));
            let archive = exported(&here, &frozen(&here, b"packages"));
            let (cluster, image) = frozen(&there, b"packages");
            drop(cluster);
            assert!(there.discard_cluster(&"cd".repeat(16), None).unwrap());
            if !is_intact {
                std::fs::remove_file(&image.files.root).unwrap();
            }
            assert_eq!(there.import(&*archive, of_lab).unwrap(), Some(("run-1".to_owned(), None)));
            let found = there.image_with_content("", &image.root_sha256).unwrap().unwrap();
            assert_eq!(
                (there.list().unwrap().len(), found.id == image.id),
                if is_intact { (1, true) } else { (2, false) }
            );
            // Otherwise the image would be removed while the cluster stays.
            let cluster = there.cluster(&"cd".repeat(16)).unwrap().unwrap();
            assert_eq!(cluster.manifest.made_from, Some(found.id));
        }
    }

    #[test]
    fn damaged_or_foreign_archive_leaves_nothing_behind() {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (here, there) = (store(&here), store(&there));
        let archive = exported(&here, &frozen(&here, b"packages"));
        let mut damaged = archive.clone();
        let at = archive.windows(9).position(|bytes| bytes == b"all of it").unwrap();
        damaged[at] = b'A';
        let mut foreign = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(1);
        foreign.append_data(&mut header, "images/../../x", &b"x"[..]).unwrap_err();
        foreign.append_data(&mut header, "clusters/x/y", &b"x"[..]).unwrap();
        let foreign = foreign.into_inner().unwrap();
        let renamed = |_: &str| Some("ef".repeat(16));
        let error = there.import(&*archive, renamed).unwrap_err().to_string();
        assert_eq!(error, "cannot use the archive: the identifier does not match the contents");
        for (archive, why) in [
            (&archive[..archive.len() / 2], ""),
            (&damaged, "the contents are corrupt"),
            (&foreign, "not a frozen lab"),
            (&[], "no frozen lab found"),
        ] {
            let error = there.import(archive, of_lab).unwrap_err();
            assert!(matches!(&error, Error::Archive(text) if text.contains(why)), "{error}");
            assert!(there.clusters().unwrap().is_empty(), "{why}");
            assert_eq!(there.dir().join(crate::store::TMP).read_dir().unwrap().count(), 0);
        }
    }
}
