//! Finds the damage to a file from its versions in the states of a recording.

use std::ops::Range;

use record::recording::Damage;

use crate::changes::Version;

/// Beyond this many versions of a file, those that only lie between two others are dropped. A log or a database has a
/// new one in every state.
const VERSIONS_KEPT: usize = 64;
/// How many later versions are searched for one that is whole.
const VERSIONS_SEARCHED: usize = 1024;

/// What a path has held. `None` stands for no file.
#[derive(Debug)]
pub(crate) struct History {
    first: Option<Version>,
    /// Each version, with the index of the state from which the path held it.
    changes: Vec<(usize, Option<Version>)>,
}

/// The damage to a file at a range of states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DamagedVersion {
    pub(crate) states: Range<usize>,
    pub(crate) damage: Damage,
    pub(crate) size: u64,
    /// Both are those of the file when it is whole.
    pub(crate) inode: u32,
    pub(crate) is_program: bool,
}

/// Whether two versions differ only in what a rename or a new link changes.
fn has_same_content(one: &Version, other: &Version) -> bool {
    (one.inode, one.size, one.blocks, one.modified) == (other.inode, other.size, other.blocks, other.modified)
}

/// Whether a version has content, and the next one is the result of a later write to it.
fn is_modified_again(one: &Version, next: &Version) -> bool {
    one.blocks > 0 && one.inode == next.inode && one.modified != next.modified
}

impl History {
    pub(crate) fn new(first: Option<Version>) -> Self {
        Self { first, changes: Vec::new() }
    }

    fn current(&self) -> Option<Version> {
        self.changes.last().map_or(self.first, |(_, version)| *version)
    }

    /// Notes the version that the state with this index has. It replaces one that was noted for the same state.
    pub(crate) fn note(&mut self, at: usize, version: Option<Version>) {
        self.changes.pop_if(|(from, _)| *from == at);
        if self.current() == version {
            return;
        }
        if let [.., (_, Some(earlier)), (_, Some(latest))] = self.changes[..]
            && self.changes.len() >= VERSIONS_KEPT
            && version.is_some_and(|new| is_modified_again(&earlier, &latest) && is_modified_again(&latest, &new))
        {
            self.changes.pop();
        }
        self.changes.push((at, version));
    }

    /// The ranges of states, up to `end`, at which the file is damaged.
    pub(crate) fn damage(&self, path: &str, end: usize) -> Vec<DamagedVersion> {
        let mut found: Vec<DamagedVersion> = Vec::new();
        for (index, (from, version)) in self.changes.iter().enumerate() {
            let later = &self.changes[index + 1..];
            let Some((damage, whole)) = self.damage_of(version.as_ref(), later) else { continue };
            if damage == Damage::Truncated && path.ends_with(".log") {
                continue;
            }

            let states = *from..later.first().map_or(end, |(until, _)| *until);
            let size = version.map_or(0, |version| version.size);
            match found.last_mut() {
                Some(earlier) if (earlier.states.end, earlier.damage, earlier.size) == (*from, damage, size) => {
                    earlier.states.end = states.end;
                }
                _ => found.push(DamagedVersion {
                    states,
                    damage,
                    size,
                    inode: whole.inode,
                    is_program: whole.is_program,
                }),
            }
        }
        found
    }

    /// The damage to a version, and the later one that shows it.
    fn damage_of(&self, version: Option<&Version>, later: &[(usize, Option<Version>)]) -> Option<(Damage, Version)> {
        let Some(version) = version else { return self.first.and(self.current()).map(|last| (Damage::Missing, last)) };
        if self.first.is_some_and(|first| has_same_content(&first, version)) {
            return None;
        }

        let later = || later.iter().take(VERSIONS_SEARCHED).filter_map(|(_, version)| *version);
        if version.size == 0 {
            return later().find(|whole| whole.size > 0).map(|whole| (Damage::Empty, whole));
        }
        if version.blocks == 0 {
            return later().find(|whole| whole.blocks > 0).map(|whole| (Damage::Zeroed, whole));
        }
        // If a file has grown without being modified, the data had been written and was not on the disk yet. That tells
        // it from a file that a program appends to later.
        let has_more = |whole: &Version| {
            (whole.inode, whole.modified) == (version.inode, version.modified)
                && (whole.size > version.size || whole.blocks > version.blocks)
        };
        later().find(has_more).map(|whole| (Damage::Truncated, whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The damage to a file that has these versions at the states 0, 1 and so on: size, blocks and time of modification.
    fn damage(first: Option<(u64, u64, u64)>, later: &[Option<(u64, u64, u64)>]) -> Vec<(Range<usize>, Damage)> {
        let version = |(size, blocks, modified)| Version { size, blocks, modified, ..Version::default() };
        let mut history = History::new(first.map(version));
        for (at, one) in later.iter().enumerate() {
            history.note(at, one.map(version));
        }
        history.damage("/a", later.len()).into_iter().map(|found| (found.states, found.damage)).collect()
    }

    #[test]
    fn a_file_is_damaged_if_a_later_state_has_it_whole() {
        let whole = Some((9000, 3, 1));
        assert_eq!(damage(None, &[None, Some((0, 0, 0)), Some((0, 0, 1)), whole]), [(1..3, Damage::Empty)]);
        assert_eq!(damage(None, &[Some((9000, 0, 1)), whole]), [(0..1, Damage::Zeroed)]);
        assert_eq!(damage(None, &[Some((4096, 1, 1)), whole]), [(0..1, Damage::Truncated)]);
        assert_eq!(damage(Some((5, 1, 0)), &[None, whole]), [(0..1, Damage::Missing)]);
        assert_eq!(damage(None, &[Some((0, 0, 1)), whole, None]), [(0..1, Damage::Empty)], "a temporary file");
    }

    #[test]
    fn what_the_operation_does_on_purpose_is_no_damage() {
        assert_eq!(damage(None, &[None, Some((9000, 3, 1))]), [], "created at once");
        assert_eq!(damage(None, &[Some((0, 0, 1))]), [], "empty for good");
        assert_eq!(damage(Some((5, 1, 0)), &[None]), [], "removed");
        assert_eq!(damage(None, &[Some((5, 1, 1)), Some((9, 1, 2))]), [], "appended to later");
        assert_eq!(damage(Some((0, 0, 0)), &[Some((0, 0, 0)), Some((9, 1, 2))]), [], "empty before the operation");
    }
}
