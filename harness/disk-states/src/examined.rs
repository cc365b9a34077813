//! One file system whose files are compared from state to state.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;
use std::rc::Rc;

use record::recording::{Change, ChangeKind};

use crate::Error;
use crate::changes::{StampFinder, Stamps, Version, changes};
use crate::damage::{DamagedVersion, History};
use crate::digest::{Digest, digest_of};
use crate::ext4::Volume;
use crate::ext4::inode::Kind;
use crate::log::Entry;
use crate::replayed::ReplayedDisk;
use crate::tree::{FILES_MAX, Tree};

/// Logs are expected to lose their end, and their changes explain little.
pub(crate) const LOGS: &str = "/var/log/";

pub(crate) struct Examined {
    pub(crate) disk: usize,
    /// Where it lies on that disk.
    range: Range<u64>,
    tree: Tree,
    /// Why its files are no longer followed, if they are not.
    pub(crate) lost: Option<String>,
    /// The files whose content the current write changes.
    overwritten: BTreeSet<u32>,
    /// The versions of the regular files that have changed.
    histories: BTreeMap<Rc<str>, History>,
    /// The files whose time counts, as far as an earlier pass has found them.
    pub(crate) stamps: Stamps,
    pub(crate) stamp_finder: StampFinder,
    digest: Digest,
}

impl Examined {
    pub(crate) fn open(index: usize, disk: &ReplayedDisk, range: Range<u64>) -> Result<Self, Error> {
        let tree = Tree::read(Volume::open(disk, range.clone())?, disk)?;
        let (overwritten, histories, stamps, stamp_finder, digest) = Default::default();
        Ok(Self { disk: index, range, tree, lost: None, overwritten, histories, stamps, stamp_finder, digest })
    }

    /// Whether it shows all that a write to this disk changes.
    pub(crate) fn covers(&self, disk: usize, write: Entry) -> bool {
        self.is_touched_by(disk, write) && self.range.start <= write.offset && write.range().end <= self.range.end
    }

    pub(crate) fn is_touched_by(&self, disk: usize, write: Entry) -> bool {
        let overlaps = write.offset < self.range.end && self.range.start < write.range().end;
        self.disk == disk && self.lost.is_none() && overlaps
    }

    pub(crate) fn before_write(&mut self, disk: &ReplayedDisk, write: Entry) -> Result<(), Error> {
        self.overwritten = self.tree.overwritten_by(disk, write)?;
        Ok(())
    }

    pub(crate) fn after_write(&mut self, disk: &ReplayedDisk, write: Entry) -> Result<(), Error> {
        let followed = self.tree.follow(disk, write, std::mem::take(&mut self.overwritten));
        match followed.and_then(|()| Error::check_count(self.histories.len(), "changed files", FILES_MAX)) {
            Err(error @ (Error::Unreadable(_) | Error::TooMany { .. })) => {
                self.lost = Some(error.to_string());
                // It has followed only a part of this write.
                self.tree.take_differences();
                Ok(())
            }
            followed => followed,
        }
    }

    /// What has changed since the last call. [`Self::note_state`] must follow.
    pub(crate) fn take_changes(&mut self, disk: &ReplayedDisk) -> Result<(Vec<Change>, Versions), Error> {
        let differences = self.tree.take_differences();
        self.stamp_finder.note(&differences);
        self.digest.add(&differences, &self.stamps, &self.tree, disk)?;

        let as_file = |version: Option<Version>| version.filter(|version| version.kind == Kind::File);
        let versions = differences.iter().map(|(path, one)| (path.clone(), as_file(one.before), as_file(one.after)));
        let versions = versions.filter(|(_, before, after)| before != after).collect();
        Ok((changes(&differences, &self.stamps), Versions(versions)))
    }

    /// See [`Digest::value`]. The same change gives another digest on another file system.
    pub(crate) fn digest(&self) -> Option<u64> {
        Some(self.digest.value()?.wrapping_mul(digest_of((self.disk, self.range.start)) | 1))
    }

    /// The file that a write goes to, as the node calls it, and the first block within it.
    pub(crate) fn written_by(&self, write: Entry) -> Option<(String, u64)> {
        self.tree.written_by(write).map(|(path, block)| (self.on_node(path), block))
    }

    pub(crate) fn writes_metadata(&self, write: Entry) -> bool {
        self.tree.volume.has_metadata_in(&write.range())
    }

    /// Notes that the state with this index has these versions.
    pub(crate) fn note_state(&mut self, index: usize, Versions(versions): Versions) {
        for (path, before, after) in versions {
            self.histories.entry(path).or_insert_with(|| History::new(before)).note(index, after);
        }
    }

    /// A path as the node sees it. The mount point may be known only at the end of the recording.
    fn on_node(&self, path: &str) -> String {
        let mount_point = if self.tree.is_root() { String::new() } else { self.tree.volume.mount_point() };
        format!("{}{path}", mount_point.trim_end_matches('/'))
    }

    pub(crate) fn change_on_node(&self, Change { path, kind }: Change) -> Change {
        let kind = match kind {
            ChangeKind::Renamed { from } => ChangeKind::Renamed { from: self.on_node(&from) },
            other => other,
        };
        Change { path: self.on_node(&path), kind }
    }

    /// The files that are damaged in any of this many states, each under only one of its names.
    pub(crate) fn damaged_files(&self, states: usize) -> Vec<(String, DamagedVersion)> {
        let mut seen = HashSet::new();
        let mut found = Vec::new();
        for (path, history) in &self.histories {
            let path = self.on_node(path);
            if path.starts_with(LOGS) {
                continue;
            }
            let versions = history.damage(&path, states).into_iter();
            let new = versions.filter(|version| seen.insert((version.inode, version.states.clone())));
            found.extend(new.map(|version| (path.clone(), version)));
        }
        found
    }
}

/// Regular files, each with its path, its earlier version and its present one.
pub(crate) struct Versions(Vec<(Rc<str>, Option<Version>, Option<Version>)>);
