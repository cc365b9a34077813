//! Says what has happened between two states: which files were created, renamed, removed or written to.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use record::recording::{Change, ChangeKind};

use crate::ext4::inode::Kind;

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
    fn identity(self) -> (u32, u32) {
        (self.inode, self.generation)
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
}

/// The changes, without those of times. A folder that has come, gone or moved stands for all that it holds.
pub(crate) fn changes(differences: &Differences) -> Vec<Change> {
    let is_in_other_folder = |path: &str| {
        let folder = path.rsplit_once('/').and_then(|(folder, _)| differences.get(folder));
        folder.is_some_and(|folder| folder.is_other_file())
    };
    let outermost = || differences.iter().filter(|(path, _)| !is_in_other_folder(path));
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
    if (before.size, before.content) != (after.size, after.content) {
        return Some(ChangeKind::Written { sizes_bytes: [before.size, after.size] });
    }
    (before.attributes != after.attributes).then_some(ChangeKind::Attributes)
}
