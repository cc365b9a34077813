//! Says what has happened between two states: which files were created, renamed, removed or written to.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use record::recording::{Change, ChangeKind};

use crate::ext4::inode::Kind;

/// A file's inode and generation.
type Identity = (u32, u32);

/// The files whose time counts: a program sets it, and never writes to them. Every write changes the time too, but that
/// reaches the disk before or after the data.
pub(crate) type Stamps = HashSet<Identity>;

/// Finds the [`Stamps`] of a recording.
#[derive(Default)]
pub(crate) struct StampFinder {
    touched: HashSet<Identity>,
    written: HashSet<Identity>,
}

impl StampFinder {
    pub(crate) fn note(&mut self, differences: &Differences) {
        for difference in differences.values() {
            let Some((before, after)) = difference.within_one_file() else { continue };
            if before.has_other_content(after) {
                self.written.insert(after.identity());
            } else if difference.is_touch() {
                self.touched.insert(after.identity());
            }
        }
    }

    pub(crate) fn stamps(&self) -> Stamps {
        &self.touched - &self.written
    }
}

/// What a path holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) inode: u32,
    pub(crate) generation: u32,
    pub(crate) kind: Kind,
    pub(crate) size: u64,
    /// How many of its blocks have been written.
    pub(crate) blocks: u64,
    /// When its content was last changed. Of this and the two digests, only equality has a meaning.
    pub(crate) modified: u64,
    pub(crate) content: u64,
    pub(crate) attributes: u64,
    pub(crate) is_program: bool,
}

impl Version {
    fn identity(self) -> Identity {
        (self.inode, self.generation)
    }

    fn has_other_content(self, other: Self) -> bool {
        (self.size, self.content) != (other.size, other.content)
    }
}

/// `None` stands for no file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Difference {
    pub(crate) before: Option<Version>,
    pub(crate) after: Option<Version>,
}

pub(crate) type Differences = BTreeMap<Rc<str>, Difference>;

impl Difference {
    fn is_other_file(self) -> bool {
        self.before.map(Version::identity) != self.after.map(Version::identity)
    }

    fn within_one_file(self) -> Option<(Version, Version)> {
        self.before.zip(self.after).filter(|_| !self.is_other_file())
    }

    /// Whether only a file's time has changed.
    pub(crate) fn is_touch(self) -> bool {
        self.within_one_file().and_then(|(before, after)| change_within(before, after)) == Some(ChangeKind::Touched)
    }

    /// Whether it makes another state.
    pub(crate) fn counts(self, stamps: &Stamps) -> bool {
        let Some((before, after)) = self.within_one_file() else { return self.is_other_file() };
        change_within(before, after)
            .is_some_and(|kind| kind != ChangeKind::Touched || stamps.contains(&after.identity()))
    }
}

/// The changes that count. A folder that has come, gone or moved stands for all that it holds.
pub(crate) fn changes(differences: &Differences, stamps: &Stamps) -> Vec<Change> {
    let is_in_other_folder = |path: &str| {
        let folder = path.rsplit_once('/').and_then(|(folder, _)| differences.get(folder));
        folder.is_some_and(|folder| folder.is_other_file())
    };
    let outermost = || differences.iter().filter(|(path, one)| one.counts(stamps) && !is_in_other_folder(path));
    let relinked = || outermost().filter(|(_, difference)| difference.is_other_file());
    let left: HashMap<_, _> = relinked().filter_map(|(path, one)| Some((one.before?.identity(), path))).collect();
    let arrived: HashMap<_, _> = relinked().filter_map(|(path, one)| Some((one.after?.identity(), path))).collect();

    let kind_of = |difference: Difference| match (difference.before, difference.after) {
        (Some(before), Some(after)) if !difference.is_other_file() => change_within(before, after),
        (before, Some(after)) => Some(match (left.get(&after.identity()), before) {
            (Some(from), _) => ChangeKind::Renamed { from: from.to_string() },
            (None, Some(_)) => ChangeKind::Replaced,
            (None, None) => ChangeKind::Created,
        }),
        (Some(before), None) if !arrived.contains_key(&before.identity()) => Some(ChangeKind::Removed),
        (_, None) => None,
    };
    outermost().filter_map(|(path, one)| Some(Change { path: path.to_string(), kind: kind_of(*one)? })).collect()
}

fn change_within(before: Version, after: Version) -> Option<ChangeKind> {
    if before.has_other_content(after) {
        return Some(ChangeKind::Written { sizes_bytes: [before.size, after.size] });
    }
    if before.attributes != after.attributes {
        return Some(ChangeKind::Attributes);
    }
    (before.modified != after.modified).then_some(ChangeKind::Touched)
}
