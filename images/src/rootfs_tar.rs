//! Reading single files out of a root file system's tar without unpacking it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

use camino::{Utf8Path, Utf8PathBuf};

use crate::error::Error;

/// Maximum number of indexed files. Debian trees of this kind have about fifteen thousand.
const MAX_FILES: usize = 500_000;

/// Largest file that is read into memory, in bytes.
const MAX_READ_BYTES: u64 = 128 * 1024 * 1024;

/// Maximum number of links followed to find one file.
const MAX_LINKS: usize = 8;

/// An index of the files of an uncompressed tar.
#[derive(Debug)]
pub(crate) struct Tree {
    path: Utf8PathBuf,
    file: File,
    /// Offset and size of each file, by its path without a leading `./` or `/`.
    files: BTreeMap<String, (u64, u64)>,
    /// The target of each link, by its path.
    links: BTreeMap<String, String>,
}

impl Tree {
    /// Reads the headers of the tar at `path`.
    pub(crate) fn open(path: &Utf8Path) -> Result<Self, Error> {
        let read = || Error::io("read", path);
        let file = File::open(path).map_err(read())?;
        let mut archive = tar::Archive::new(file.try_clone().map_err(read())?);
        let (mut files, mut links) = (BTreeMap::new(), BTreeMap::new());
        for entry in archive.entries_with_seek().map_err(read())? {
            let entry = entry.map_err(read())?;
            if files.len() + links.len() >= MAX_FILES {
                break;
            }
            let name = normalize_path(&entry.path_bytes());
            match entry.header().entry_type() {
                tar::EntryType::Regular => {
                    files.insert(name, (entry.raw_file_position(), entry.size()));
                }
                kind @ (tar::EntryType::Symlink | tar::EntryType::Link) => {
                    let target = entry.link_name_bytes().unwrap_or_default();
                    let is_relative = kind == tar::EntryType::Symlink && !target.starts_with(b"/");
                    let folder = if is_relative { name.rsplit_once('/').map_or("", |(folder, _)| folder) } else { "" };
                    let target = format!("{folder}/{}", normalize_path(&target));
                    links.insert(name, target.trim_start_matches('/').to_owned());
                }
                _ => {}
            }
        }
        Ok(Self { path: path.to_owned(), file, files, links })
    }

    /// Whether there is a file, or a link, at `path`.
    pub(crate) fn has(&self, path: &str) -> bool {
        let path = path.trim_start_matches('/');
        self.files.contains_key(path) || self.links.contains_key(path)
    }

    /// Finds a file by name in any folder. Links are followed, but `..` in their targets is not resolved.
    pub(crate) fn find(&self, name: &str) -> Option<&str> {
        let has_name = |path: &&String| path.rsplit('/').next() == Some(name);
        if let Some(path) = self.files.keys().find(has_name) {
            return Some(path);
        }
        let mut path = self.links.keys().find(has_name)?;
        for _ in 0..MAX_LINKS {
            match self.links.get(path) {
                Some(target) => path = target,
                None => break,
            }
        }
        Some(path)
    }

    /// Paths below `folder` (no slashes around it), sorted.
    pub(crate) fn below<'a>(&'a self, folder: &'a str) -> impl Iterator<Item = &'a str> {
        let names = self.files.keys().map(String::as_str);
        names.filter(move |name| name.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/')))
    }

    /// The first of `names` that exists, with its content.
    pub(crate) fn read_any<'a>(&self, names: &[&'a str]) -> Result<Option<(&'a str, Vec<u8>)>, Error> {
        for name in names {
            if let Some(content) = self.read(name)? {
                return Ok(Some((name, content)));
            }
        }
        Ok(None)
    }

    /// A file's content, if it exists.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let Some((offset, size)) = self.files.get(name.trim_start_matches('/')) else { return Ok(None) };
        if *size > MAX_READ_BYTES {
            return Err(Error::io("read", self.path.join(name))(std::io::ErrorKind::FileTooLarge.into()));
        }
        let mut content = vec![0; *size as usize];
        self.file.read_exact_at(&mut content, *offset).map_err(Error::io("read", &self.path))?;
        Ok(Some(content))
    }
}

/// A path as it is looked up: without leading `./` or `/`.
fn normalize_path(path: &[u8]) -> String {
    String::from_utf8_lossy(path).trim_start_matches("./").trim_start_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_found_by_their_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("t.tar");
        let mut tar = tar::Builder::new(File::create(&path).unwrap());
        let long = format!("./usr/lib/{}/x.ko", "d".repeat(120));
        for (name, content) in [("./boot/vmlinuz-6.1", "kernel"), (long.as_str(), "module"), ("./etc/empty", "")] {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            tar.append_data(&mut header, name, content.as_bytes()).unwrap();
        }
        let mut link = tar::Header::new_gnu();
        link.set_entry_type(tar::EntryType::Symlink);
        link.set_size(0);
        tar.append_link(&mut link, "./boot/vmlinuz", "vmlinuz-6.1").unwrap();
        tar.finish().unwrap();

        let tree = Tree::open(&path).unwrap();
        assert_eq!(tree.read("/boot/vmlinuz-6.1").unwrap().unwrap(), b"kernel");
        assert_eq!(tree.read(&long[2..]).unwrap().unwrap(), b"module");
        assert_eq!(tree.read("etc/empty").unwrap().unwrap(), b"");
        assert!(tree.read("etc/none").unwrap().is_none());
        assert_eq!(tree.below("boot").collect::<Vec<_>>(), ["boot/vmlinuz-6.1"]);
        assert_eq!(tree.below("boo").count(), 0);
        let (name, _) = tree.read_any(&["lib/x", "boot/vmlinuz-6.1"]).unwrap().unwrap();
        assert_eq!(name, "boot/vmlinuz-6.1");
        assert!(tree.has("/boot/vmlinuz") && !tree.has("vmlinuz"));
        assert_eq!([tree.find("vmlinuz"), tree.find("x.ko"), tree.find("boot")], [Some(name), Some(&long[2..]), None]);
    }
}
