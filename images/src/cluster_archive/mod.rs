//! Archives that move a frozen cluster and its backing images to another host.
//!
//! An archive is a tar file with one folder for each recipe's image, one for each disk of the user's own, and one
//! for the cluster. Each starts with the manifest, followed by the files it lists. Archives are untrusted: nothing in them decides where a file is written, and their
//! content is verified against the manifest before it enters the store.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek as _, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use tar::{Entries, Entry};

use crate::build::ROOT;
use crate::disk::{BASE, DISKS};
use crate::error::Error;
use crate::file_system;
use crate::frozen_clusters::{CLUSTERS, FrozenCluster, only_for_its_owner};
use crate::lock;
use crate::manifest::{FileEntry, MANIFEST, Manifest};
use crate::sparse::{BLOCK, ZEROS};
use crate::store::{ID_LEN, IMAGES, Image, Store, is_id};
use crate::temp_folder::TempFolder;

/// The largest manifest that is read.
const MANIFEST_MAX_BYTES: u64 = 1024 * 1024;
/// The largest file that is written: guests have disks and memory of some GiB.
const FILE_MAX_BYTES: u64 = 1 << 40;
/// The most images and disks in an archive: one for each node.
const BASES_MAX: usize = model::scenario::MAX_NODES;
/// How many MiB stay free when a file is written.
const SPARE_MIB: u64 = 256;

impl Store {
    /// Writes a frozen cluster as an archive, with the images and the disks that it is based on. The image that it names as
    /// its source comes last.
    pub fn export(&self, cluster: &FrozenCluster, images: &[&Image], out: impl Write) -> Result<(), Error> {
        let gone =
            |path: &Utf8Path| Error::Corrupt { path: path.to_owned(), reason: "the image is missing".to_owned() };
        let mut archive = tar::Builder::new(out);
        for image in images {
            let (folder, manifest, _lease) = self.lease(IMAGES, &image.id)?.ok_or_else(|| gone(&image.files.root))?;
            // An image built elsewhere from the same recipe may have other packages, so the image is identified by its
            // content.
            add(&mut archive, (IMAGES, &Manifest { id: content_id(image), made_from: None, ..manifest }), &folder)?;
        }
        let mut disks = cluster.manifest.disks.clone();
        // The helpers' images are listed among the disks.
        disks.retain(|id| images.iter().all(|image| image.id != *id));
        for id in disks.iter().collect::<BTreeSet<_>>() {
            let (folder, manifest, _lease) = self.lease(DISKS, id)?.ok_or_else(|| gone(&cluster.folder))?;
            add(&mut archive, (DISKS, &manifest), &folder)?;
        }
        let cluster_manifest =
            Manifest { made_from: images.last().copied().map(content_id), disks, ..cluster.manifest.clone() };
        add(&mut archive, (CLUSTERS, &cluster_manifest), &cluster.folder)?;
        let finished = archive.into_inner().and_then(|mut out| out.flush());
        finished.map_err(Error::io("archive", &cluster.folder))
    }

    /// Reads an archive written by [`Store::export`], and registers the images and the cluster unless the store already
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
        let (mut images, mut bases) = (Vec::new(), 0..BASES_MAX);
        let manifest = loop {
            match read_manifest(&mut entries, &id_of)? {
                (CLUSTERS, manifest) => {
                    let made_from = images.pop();
                    break Manifest { made_from, disks: [manifest.disks, images].concat(), ..manifest };
                }
                _ if bases.next().is_none() => return Err(refused("too many images")),
                (IMAGES, image) => images.push(self.import_base(&mut entries, IMAGES, image)?),
                (part, disk) => drop(self.import_base(&mut entries, part, disk)?),
            }
        };
        if let Ok(Some(there)) = self.cluster(&manifest.id) {
            // A run id identifies exactly one lab, which may have been frozen again here since.
            let is_run = manifest.has_name_of_run();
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

    /// Unpacks an image or a disk, unless the store has it. Returns its identifier in this store.
    fn import_base<R: Read>(&self, entries: &mut Entries<'_, R>, part: &str, base: Manifest) -> Result<String, Error> {
        let known = match part {
            IMAGES => self.find_image(|other| files_of(other).eq(files_of(&base)))?.map(|image| image.id),
            _ => matches!(self.lease(part, &base.id), Ok(Some(_))).then(|| base.id.clone()),
        };
        if let Some(id) = known {
            return base.files.iter().try_for_each(|_| next_file(entries, &[part]).map(drop)).map(|()| id);
        }
        let folder = self.dir().join(part);
        std::fs::create_dir_all(&folder).map_err(Error::io("create folder", &folder))?;
        self.unpack(entries, part, &base).map(|()| base.id)
    }

    /// Unpacks the files of an artifact, and registers it. An existing artifact is kept, unless it is damaged.
    fn unpack<R: Read>(&self, entries: &mut Entries<'_, R>, part: &str, manifest: &Manifest) -> Result<(), Error> {
        let work = TempFolder::new(self.dir())?;
        if part != IMAGES {
            only_for_its_owner(&work.dir)?;
        }
        for file in &manifest.files {
            let ((_, id, name), mut entry) = next_file(entries, &[part])?;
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

/// Where a file belongs: its part of the store, its artifact's id, and its name.
type Place<'a> = (&'a str, String, String);

/// The next file of an archive. It must belong to one of these parts of the store.
fn next_file<'a, 'p, R: Read>(
    entries: &mut Entries<'a, R>,
    parts: &[&'p str],
) -> Result<(Place<'p>, Entry<'a, R>), Error> {
    let entry = entries.next().ok_or_else(|| refused("no frozen lab found"))?;
    let entry = entry.map_err(|error| unreadable(&error))?;
    let path = entry.path().map_err(|error| unreadable(&error))?.into_owned();
    let within =
        |part: &&'p str| Some((*part, path.to_str()?.strip_prefix(*part)?.strip_prefix('/')?.split_once('/')?));
    match parts.iter().find_map(within) {
        Some((part, (id, file))) if is_id(id) && !file.contains('/') => {
            Ok(((part, id.to_owned(), file.to_owned()), entry))
        }
        _ => Err(refused("not a frozen lab")),
    }
}

/// Reads the manifest of the next artifact, and returns it with its part of the store. An archive must not choose the identifier: other runs would mistake its image for
/// a locally built one.
fn read_manifest<R: Read>(
    entries: &mut Entries<'_, R>,
    id_of: &impl Fn(&str) -> Option<String>,
) -> Result<(&'static str, Manifest), Error> {
    let ((part, id, file), entry) = next_file(entries, &[IMAGES, DISKS, CLUSTERS])?;
    if file != MANIFEST {
        return Err(refused("not a frozen lab"));
    }
    let mut text = Vec::new();
    entry.take(MANIFEST_MAX_BYTES).read_to_end(&mut text).map_err(|error| unreadable(&error))?;
    let manifest = Manifest::parse(&text, &id).map_err(|why| refused(&why))?;
    if let Some(file) = manifest.files.iter().find(|file| file.size > FILE_MAX_BYTES) {
        return Err(refused(&format!("{} is too large ({} bytes)", file.name, file.size)));
    }
    let id_of_file = |name: &str| {
        let root = manifest.files.iter().find(|file| file.name == name && file.sparse && file.crc32.is_none())?;
        Some(root.sha256.chars().take(ID_LEN).collect())
    };
    let own = match part {
        IMAGES => id_of_file(ROOT),
        // With a list of its origins, a disk would pass for any file of this host.
        DISKS => id_of_file(BASE).filter(|_| manifest.files.len() == 1),
        _ => id_of(&manifest.name),
    };
    if own.as_deref() == Some(id.as_str()) {
        Ok((part, manifest))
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
    let mut block = Vec::with_capacity(BLOCK);
    let (mut written, mut crc) = (0, crc32fast::Hasher::new());
    loop {
        block.clear();
        let read = from.by_ref().take(BLOCK as u64).read_to_end(&mut block);
        if read.map_err(|error| unreadable(&error))? == 0 {
            break;
        }
        written += block.len() as u64;
        crc.update(&block);
        if block[..] == ZEROS[..block.len()] {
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
mod tests;
