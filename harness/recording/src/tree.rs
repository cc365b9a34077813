//! Follows the files of a volume from state to state.
//!
//! The first and the last state are read in full. In between, only what differs between those two is looked at.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::Error;
use crate::damage::History;
use crate::debugfs::{FILES_MAX, Request, Version};
use crate::volume::Volume;

const ROOT_INODE: u32 = 2;
/// Deeper folders are not read. A damaged file system may have a loop.
const PATH_MAX_BYTES: usize = 1024;

/// The folders and the regular files that a walk has found, each with its path and inode. Files also have their size.
#[derive(Default)]
struct Walk {
    folders: Vec<(String, u32)>,
    files: Vec<(String, u32, u64)>,
}

/// Recovers a volume, and walks all of it but the paths in `skip`. The `likely` folders are listed in advance, which saves
/// a process for each level.
async fn walk(volume: &mut Volume, likely: &[u32], skip: &HashSet<String>) -> Result<Walk, Error> {
    let mut listed = volume.recover_and_list(&[&[ROOT_INODE], likely].concat()).await?.folders;
    let mut found = Walk::default();
    let mut visited = HashSet::from([ROOT_INODE]);
    let mut pending = vec![(String::new(), ROOT_INODE)];

    while !pending.is_empty() {
        let mut unlisted = Vec::new();
        while let Some((folder, inode)) = pending.pop() {
            let Some(children) = listed.remove(&inode) else {
                unlisted.push((folder, inode));
                continue;
            };
            for child in children {
                let path = format!("{folder}/{}", child.name);
                match child.size {
                    _ if skip.contains(&path) || path.len() > PATH_MAX_BYTES => {}
                    Some(size) => found.files.push((path, child.inode, size)),
                    None if visited.insert(child.inode) => pending.push((path, child.inode)),
                    None => {}
                }
            }
            found.folders.push((folder, inode));
        }
        if found.files.len() + found.folders.len() > FILES_MAX {
            return Err(Error::TooMany { what: "files", max: FILES_MAX });
        }
        if unlisted.is_empty() {
            break;
        }

        let folders: Vec<u32> = unlisted.iter().map(|(_, inode)| *inode).collect();
        listed = volume.read(Request { folders: &folders, ..Request::default() }).await?.folders;
        if folders.iter().any(|inode| !listed.contains_key(inode)) {
            return Err(Error::Unreadable("its output is incomplete".to_owned()));
        }
        pending = unlisted;
    }
    Ok(found)
}

async fn versions(volume: &Volume, inodes: impl Iterator<Item = u32>) -> Result<HashMap<u32, Version>, Error> {
    let inodes: Vec<u32> = inodes.collect::<HashSet<u32>>().into_iter().collect();
    if inodes.is_empty() {
        return Ok(HashMap::new());
    }
    Ok(volume.read(Request { inodes: &inodes, ..Request::default() }).await?.inodes)
}

/// All files and folders of one state. The root folder has the empty path.
pub(crate) struct Tree {
    folders: HashMap<String, Version>,
    files: HashMap<String, Version>,
}

impl Tree {
    pub(crate) async fn read(volume: &mut Volume) -> Result<Self, Error> {
        let Walk { folders, files } = walk(volume, &[], &HashSet::new()).await?;
        let inodes = folders.iter().map(|folder| folder.1).chain(files.iter().map(|file| file.1));
        let versions = versions(volume, inodes).await?;
        let with_version = |(path, inode): (String, u32)| Some((path, *versions.get(&inode)?));
        Ok(Self {
            folders: folders.into_iter().filter_map(with_version).collect(),
            files: files.into_iter().map(|(path, inode, _)| (path, inode)).filter_map(with_version).collect(),
        })
    }

    /// Whether it is a root file system. Such a one may have been mounted elsewhere by an initrd.
    pub(crate) fn is_root(&self) -> bool {
        ["/etc", "/usr"].iter().all(|folder| self.folders.contains_key(*folder))
    }

    fn get(&self, path: &str) -> Option<&Version> {
        self.files.get(path).or_else(|| self.folders.get(path))
    }

    fn entries(&self) -> impl Iterator<Item = (&String, &Version)> {
        self.folders.iter().chain(&self.files)
    }
}

fn parent(path: &str) -> Option<&str> {
    path.rsplit_once('/').map(|(parent, _)| parent)
}

/// The versions of the files that an operation changes.
pub(crate) struct Tracker {
    /// The outermost paths below which the first and the last state are the same.
    unchanged: HashSet<String>,
    /// The inodes of the changed folders in the last state, and of those in the state that was read before.
    last_folders: Vec<u32>,
    recent_folders: Vec<u32>,
    pub(crate) histories: BTreeMap<String, History>,
}

impl Tracker {
    pub(crate) fn new(first: &Tree, last: &Tree) -> Self {
        let mut changed: HashSet<&str> = HashSet::from([""]);
        for (path, _) in first.entries().chain(last.entries()).filter(|(path, _)| first.get(path) != last.get(path)) {
            changed.extend(std::iter::successors(Some(path.as_str()), |path| parent(path)));
        }

        let is_outermost = |path: &&String| {
            !changed.contains(path.as_str()) && parent(path).is_some_and(|parent| changed.contains(parent))
        };
        let history = |path: &&str| {
            let history = History::new(first.files.get(*path).copied(), last.files.get(*path).copied());
            Some(((*path).to_owned(), history))
                .filter(|(path, _)| first.files.contains_key(path) || last.files.contains_key(path))
        };
        Self {
            unchanged: first.entries().map(|(path, _)| path).filter(is_outermost).cloned().collect(),
            last_folders: changed.iter().filter_map(|path| Some(last.folders.get(*path)?.inode)).collect(),
            recent_folders: Vec::new(),
            histories: changed.iter().filter_map(history).collect(),
        }
    }

    /// Reads the volume's present state, which is that from point `at` on.
    pub(crate) async fn read(&mut self, volume: &mut Volume, at: usize) -> Result<(), Error> {
        let likely: HashSet<u32> = self.last_folders.iter().chain(&self.recent_folders).copied().collect();
        let found = walk(volume, &Vec::from_iter(likely), &self.unchanged).await?;
        self.recent_folders = found.folders.iter().map(|(_, inode)| *inode).collect();

        let is_settled = |path: &String, inode, size| {
            self.histories.get(path).is_some_and(|history| history.is_settled(inode, size))
        };
        let unsettled: Vec<_> =
            found.files.iter().filter(|(path, inode, size)| !is_settled(path, *inode, *size)).collect();
        let versions = versions(volume, unsettled.iter().map(|(_, inode, _)| *inode)).await?;

        let present: HashSet<&String> = found.files.iter().map(|(path, ..)| path).collect();
        for (_, history) in self.histories.iter_mut().filter(|(path, _)| !present.contains(path)) {
            history.note(at, None);
        }
        for (path, inode, _) in unsettled {
            let history = self.histories.entry(path.clone()).or_insert_with(|| History::new(None, None));
            history.note(at, versions.get(inode).copied());
        }
        if self.histories.len() > FILES_MAX {
            return Err(Error::TooMany { what: "files", max: FILES_MAX });
        }
        Ok(())
    }
}
