//! Follows the files of a file system from write to write.
//!
//! All inodes are read once. After that, only those are read again whose blocks a write has changed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::rc::Rc;

use crate::Error;
use crate::changes::{Difference, Differences, Version};
use crate::ext4::folder::{Child, children};
use crate::ext4::inode::{Extent, Inode, Kind};
use crate::ext4::{ROOT_INODE, Volume};
use crate::log::Entry;
use crate::replayed::ReplayedDisk;

pub(crate) const FILES_MAX: usize = 300_000;
/// How much memory the paths and the extents may take.
const MEMORY_MAX_BYTES: usize = 256 << 20;
/// Inodes are looked up by areas of this many blocks.
const AREA_BLOCKS: u64 = 256;
/// Only a file of up to this many blocks is checked for having only zeros.
const ZEROS_BLOCKS_MAX: u64 = 256;

/// An inode that has a name.
#[derive(Default)]
struct Node {
    inode: Inode,
    version: Version,
    /// How often its blocks have been overwritten with other data.
    overwrites: u64,
    /// For a folder, the children in each of its blocks.
    children: BTreeMap<u64, Vec<Child>>,
    paths: Vec<Rc<str>>,
}

impl Node {
    fn all_children(&self) -> impl Iterator<Item = &Child> {
        self.children.values().flatten()
    }

    fn memory_bytes(&self) -> usize {
        let Inode { extents, index_blocks, .. } = &self.inode;
        size_of_val(&extents[..])
            + size_of_val(&index_blocks[..])
            + self.children.len() * size_of::<(u64, Vec<Child>)>()
    }
}

/// The blocks that one write has changed.
#[derive(Default)]
struct Changed {
    written: Range<u64>,
    /// Those that have changed through the journal.
    replayed: BTreeSet<u64>,
}

impl Changed {
    fn contains(&self, block: u64) -> bool {
        self.written.contains(&block) || self.replayed.contains(&block)
    }

    fn blocks(&self) -> impl Iterator<Item = u64> {
        self.written.clone().chain(self.replayed.iter().copied())
    }
}

/// The names that have left folders or have come into them. Each has its folder's inode.
#[derive(Default)]
struct Relinked {
    gone: Vec<(u32, Child)>,
    new: Vec<(u32, Child)>,
}

pub(crate) struct Tree {
    pub(crate) volume: Volume,
    nodes: HashMap<u32, Node>,
    /// The root folder has the empty path.
    paths: BTreeMap<Rc<str>, u32>,
    /// Each area with the inodes that have had a block in it.
    areas: BTreeSet<(u64, u32)>,
    /// Of the paths and the nodes.
    memory_bytes: usize,
    /// `None` while the first state is read.
    differences: Option<Differences>,
}

impl Tree {
    pub(crate) fn read(volume: Volume, disk: &ReplayedDisk) -> Result<Self, Error> {
        let (nodes, paths, areas) = Default::default();
        let mut tree = Self { volume, nodes, paths, areas, memory_bytes: 0, differences: None };
        tree.attach(disk, "".into(), ROOT_INODE)?;
        if tree.nodes.get(&ROOT_INODE).is_none_or(|root| root.inode.kind != Kind::Folder) {
            return Err(Error::Unreadable("it has no root folder"));
        }
        tree.differences = Some(Differences::new());
        Ok(tree)
    }

    /// Whether it is a root file system. Such a one may have been mounted elsewhere by an initrd.
    pub(crate) fn is_root(&self) -> bool {
        ["/etc", "/usr"].iter().all(|folder| self.paths.contains_key(*folder))
    }

    /// What has changed since the last call.
    pub(crate) fn take_differences(&mut self) -> Differences {
        self.differences.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// The files whose content a write is going to change. The disk must not have it yet.
    pub(crate) fn overwritten_by(&self, disk: &ReplayedDisk, write: Entry) -> Result<BTreeSet<u32>, Error> {
        let blocks = self.volume.blocks_in(&write.range());
        let mut overwritten = BTreeSet::new();
        for (number, node) in self.near(blocks.clone()).filter(|(_, node)| node.inode.kind != Kind::Folder) {
            for extent in node.inode.extents.iter().filter(|extent| extent.overlap(&blocks).is_some()) {
                let content = self.content_range(&node.inode, extent);
                let both = content.start.max(write.offset)..content.end.min(write.range().end);
                if !overwritten.contains(&number) && disk.would_change(write, both)? {
                    overwritten.insert(number);
                }
            }
        }
        Ok(overwritten)
    }

    /// The blocks of what a path holds, each with its number within the file. A folder has none.
    pub(crate) fn content(&self, disk: &ReplayedDisk, path: &str) -> Result<Vec<(u64, Vec<u8>)>, Error> {
        let node = self.paths.get(path).and_then(|number| self.nodes.get(number));
        let Some(Node { inode, .. }) = node.filter(|node| node.inode.kind != Kind::Folder) else {
            return Ok(Vec::new());
        };

        let mut blocks = Vec::new();
        let block_bytes = self.volume.block_bytes();
        let in_file = inode.extents.iter().flat_map(|extent| extent.range().zip(extent.logical..));
        // Extents that overlap must not make it longer than the file.
        for (block, logical) in in_file.take(inode.size.div_ceil(block_bytes) as usize) {
            let mut bytes = self.volume.block(disk, block)?;
            bytes.truncate((inode.size - logical * block_bytes).min(block_bytes) as usize);
            blocks.push((logical, bytes));
        }
        Ok(blocks)
    }

    /// The path of a file or folder that a write goes to, and the first block within it.
    pub(crate) fn written_by(&self, write: Entry) -> Option<(&str, u64)> {
        let blocks = self.volume.blocks_in(&write.range());
        self.near(blocks.clone()).find_map(|(_, node)| {
            let logical = |extent: &Extent| Some(extent.logical + extent.overlap(&blocks)?.start - extent.start);
            Some((&**node.paths.first()?, node.inode.extents.iter().find_map(logical)?))
        })
    }

    /// The bytes of the disk that hold an extent, up to the end of its file.
    fn content_range(&self, inode: &Inode, extent: &Extent) -> Range<u64> {
        let block_bytes = self.volume.block_bytes();
        let start = self.volume.offset_of(extent.start);
        start..start + (extent.blocks * block_bytes).min(inode.size - extent.logical * block_bytes)
    }

    /// The nodes that may own one of these blocks.
    fn near(&self, blocks: impl Iterator<Item = u64>) -> impl Iterator<Item = (u32, &Node)> {
        let areas: BTreeSet<u64> = blocks.map(|block| block / AREA_BLOCKS).collect();
        let in_areas = areas.into_iter().flat_map(|area| self.areas.range((area, 0)..=(area, u32::MAX)));
        let numbers: BTreeSet<u32> = in_areas.map(|(_, number)| *number).collect();
        numbers.into_iter().filter_map(|number| Some((number, self.nodes.get(&number)?)))
    }

    /// Follows a write that the disk now has, and that has changed the content of the `overwritten` files.
    pub(crate) fn follow(
        &mut self,
        disk: &ReplayedDisk,
        write: Entry,
        mut overwritten: BTreeSet<u32>,
    ) -> Result<(), Error> {
        let written = self.volume.blocks_in(&write.range());
        let changed = Changed { replayed: self.volume.follow(disk, &written)?, written };

        let in_tables = changed.blocks().flat_map(|block| self.volume.inodes_in(block));
        let mut stale: BTreeSet<u32> = in_tables.filter(|number| self.nodes.contains_key(number)).collect();
        for (number, Node { inode, children, .. }) in self.near(changed.blocks()) {
            if inode.index_blocks.iter().chain(children.keys()).any(|block| changed.contains(*block)) {
                stale.insert(number);
            }
            // With `data=journal`, the content goes through the journal too.
            let is_replayed = |extent: &Extent| changed.replayed.range(extent.range()).next().is_some();
            if inode.kind != Kind::Folder && inode.extents.iter().any(is_replayed) {
                overwritten.insert(number);
            }
        }

        let mut relinked = Relinked::default();
        for number in stale.union(&overwritten) {
            let Some(mut node) = self.nodes.remove(number) else { continue };
            let before = node.version;
            node.overwrites += u64::from(overwritten.contains(number));
            self.refresh(disk, *number, &mut node, &changed, &mut relinked)?;
            node.paths.iter().for_each(|path| self.note(path, Some(before), Some(node.version)));
            self.nodes.insert(*number, node);
        }
        self.relink(disk, relinked)
    }

    /// Reads a node's inode, and the blocks of a folder that are new or have changed.
    fn refresh(
        &mut self,
        disk: &ReplayedDisk,
        number: u32,
        node: &mut Node,
        changed: &Changed,
        relinked: &mut Relinked,
    ) -> Result<(), Error> {
        self.memory_bytes -= node.memory_bytes();
        let old = std::mem::replace(&mut node.inode, Inode::read(&self.volume, disk, number)?);
        if (&old.extents, &old.index_blocks) != (&node.inode.extents, &node.inode.index_blocks) {
            self.index(number, &node.inode)?;
        }

        let mut old_blocks = std::mem::take(&mut node.children);
        let mut new = Vec::new();
        let extents = node.inode.extents.iter().filter(|_| node.inode.kind == Kind::Folder);
        for (count, block) in extents.flat_map(Extent::range).enumerate() {
            let unchanged = if changed.contains(block) { None } else { old_blocks.remove(&block) };
            let in_block = match unchanged {
                Some(in_block) => in_block,
                None => {
                    let in_block = children(&self.volume.block(disk, block)?);
                    new.extend(in_block.iter().cloned());
                    in_block
                }
            };
            node.children.insert(block, in_block);
            Error::check_count(count.max(new.len() + relinked.new.len()), "files", FILES_MAX)?;
        }

        let mut gone: HashSet<Child> = old_blocks.into_values().flatten().collect();
        new.retain(|child| !gone.remove(child));
        // Without a journal, a name that moves to another block is in both for a while.
        gone.retain(|child| self.volume.has_journal() || node.all_children().all(|other| other != child));
        relinked.gone.extend(gone.into_iter().map(|child| (number, child)));
        relinked.new.extend(new.into_iter().map(|child| (number, child)));

        node.version = self.version_of(disk, number, node)?;
        self.memory_bytes += node.memory_bytes();
        self.check_memory()
    }

    fn index(&mut self, number: u32, inode: &Inode) -> Result<(), Error> {
        self.areas.extend(inode.index_blocks.iter().map(|block| (block / AREA_BLOCKS, number)));
        for blocks in inode.extents.iter().map(Extent::range) {
            let areas = blocks.start / AREA_BLOCKS..blocks.end.div_ceil(AREA_BLOCKS);
            self.areas.extend(areas.map(|area| (area, number)));
            self.check_memory()?;
        }
        Ok(())
    }

    fn check_memory(&self) -> Result<(), Error> {
        let bytes = self.memory_bytes + self.areas.len() * size_of::<(u64, u32)>();
        Error::check_count(bytes, "bytes of paths and extents", MEMORY_MAX_BYTES)
    }

    fn version_of(&self, disk: &ReplayedDisk, number: u32, node: &Node) -> Result<Version, Error> {
        let Inode { kind, generation, size, modified, is_program, attributes, ref extents, .. } = node.inode;
        let without_content = Version { inode: number, generation, kind, attributes, ..Version::default() };
        if kind == Kind::Folder {
            return Ok(without_content);
        }

        let mut content = DefaultHasher::new();
        (extents, node.overwrites).hash(&mut content);
        let mut blocks = extents.iter().map(|extent| extent.blocks).sum();
        // Without a journal, an inode can be saved before the blocks that it points to.
        let may_lack_data = self.differences.is_some() && !self.volume.has_journal() && blocks <= ZEROS_BLOCKS_MAX;
        if may_lack_data && self.has_only_zeros(disk, extents)? {
            blocks = 0;
        }
        Ok(Version { size, blocks, modified, is_program, content: content.finish(), ..without_content })
    }

    fn has_only_zeros(&self, disk: &ReplayedDisk, extents: &[Extent]) -> Result<bool, Error> {
        for block in extents.iter().flat_map(Extent::range) {
            if self.volume.block(disk, block)?.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes the old names before it adds the new ones, so that a folder which was renamed is never in two places.
    fn relink(&mut self, disk: &ReplayedDisk, Relinked { gone, new }: Relinked) -> Result<(), Error> {
        let gone: Vec<Rc<str>> = gone.iter().flat_map(|(folder, child)| self.paths_of(*folder, child)).collect();
        gone.iter().for_each(|path| self.detach(path));
        for (folder, child) in new {
            for path in self.paths_of(folder, &child) {
                self.attach(disk, path, child.inode)?;
            }
        }
        Ok(())
    }

    fn paths_of(&self, folder: u32, child: &Child) -> Vec<Rc<str>> {
        let folder_paths = self.nodes.get(&folder).into_iter().flat_map(|node| &node.paths);
        folder_paths.map(|path| format!("{path}/{}", child.name).into()).collect()
    }

    /// Adds a path, and all that is below it.
    fn attach(&mut self, disk: &ReplayedDisk, path: Rc<str>, number: u32) -> Result<(), Error> {
        let mut pending = vec![(path, number)];
        while let Some((path, number)) = pending.pop() {
            self.detach(&path);
            let mut node = self.nodes.remove(&number).unwrap_or_default();
            if node.paths.is_empty() {
                self.refresh(disk, number, &mut node, &Changed::default(), &mut Relinked::default())?;
            }

            let is_above = |other: &Rc<str>| path.strip_prefix(&**other).is_some_and(|rest| rest.starts_with('/'));
            let is_loop = node.inode.kind == Kind::Folder && node.paths.iter().any(is_above);
            for child in node.all_children().filter(|_| !is_loop) {
                pending.push((format!("{path}/{}", child.name).into(), child.inode));
                Error::check_count((path.len() + 1) * pending.len(), "bytes of paths and extents", MEMORY_MAX_BYTES)?;
            }

            self.note(&path, None, Some(node.version));
            self.memory_bytes += path.len();
            self.paths.insert(path.clone(), number);
            node.paths.push(path);
            self.nodes.insert(number, node);
            Error::check_count(self.paths.len() + pending.len(), "files", FILES_MAX)?;
            self.check_memory()?;
        }
        Ok(())
    }

    /// Removes a path, and all that is below it.
    fn detach(&mut self, path: &Rc<str>) {
        let Some(own) = self.paths.remove_entry(path) else { return };
        // `0` is the character after `/`.
        let below: Range<Rc<str>> = format!("{path}/").into()..format!("{path}0").into();
        let removed: Vec<_> = self.paths.extract_if(below, |_, _| true).chain([own]).collect();

        for (path, number) in removed {
            let Some(mut node) = self.nodes.remove(&number) else { continue };
            self.note(&path, Some(node.version), None);
            self.memory_bytes -= path.len();
            node.paths.retain(|other| *other != path);
            if node.paths.is_empty() {
                self.memory_bytes -= node.memory_bytes();
            } else {
                self.nodes.insert(number, node);
            }
        }
    }

    fn note(&mut self, path: &Rc<str>, before: Option<Version>, after: Option<Version>) {
        if let Some(differences) = self.differences.as_mut().filter(|_| before != after) {
            differences.entry(path.clone()).or_insert(Difference { before, after }).after = after;
        }
    }
}
