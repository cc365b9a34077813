//! Sums up how the files of a file system differ from those at the start of the recording.
//!
//! Inodes, blocks and times differ from one recording to the next, so only paths, attributes and content count.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::rc::Rc;

use crate::Error;
use crate::changes::{Differences, Stamps};
use crate::replayed::ReplayedDisk;
use crate::tree::Tree;

/// How much content is read for all states together. A file is read again after each change.
const READ_MAX_BYTES: u64 = 32 << 20;

pub(crate) fn digest_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// A path that has changed.
#[derive(Default)]
struct Changed {
    has_existed: bool,
    /// How often only its time was set.
    touches: u32,
    digest: u64,
}

#[derive(Default)]
pub(crate) struct Digest {
    changed: HashMap<Rc<str>, Changed>,
    sum: u64,
    read_bytes: u64,
}

impl Digest {
    /// 0 for the files at the start; `None` once too much has changed.
    pub(crate) fn value(&self) -> Option<u64> {
        (self.read_bytes <= READ_MAX_BYTES).then_some(self.sum)
    }

    /// Adds the differences that `tree` has just followed.
    pub(crate) fn add(
        &mut self,
        differences: &Differences,
        stamps: &Stamps,
        tree: &Tree,
        disk: &ReplayedDisk,
    ) -> Result<(), Error> {
        for (path, difference) in differences.iter().filter(|(_, difference)| difference.counts(stamps)) {
            let size = difference.after.map_or(0, |after| after.size);
            self.read_bytes = self.read_bytes.saturating_add(size);
            if self.value().is_none() {
                return Ok(());
            }

            let new = Changed { has_existed: difference.before.is_some(), ..Changed::default() };
            let changed = self.changed.entry(path.clone()).or_insert(new);
            changed.touches += u32::from(difference.is_touch());
            let digest = match difference.after {
                Some(after) => {
                    let content = tree.content(disk, path)?;
                    digest_of((path, after.attributes, size, content, changed.touches))
                }
                None if changed.has_existed => digest_of(path),
                None => 0,
            };
            self.sum = self.sum.wrapping_sub(changed.digest).wrapping_add(digest);
            changed.digest = digest;
        }
        Ok(())
    }
}
