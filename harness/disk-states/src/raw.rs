//! Writes whose files are not compared: an image that goes into a slot, or a boot loader's environment on FAT. Each is a
//! state of its own, and is named by its partition.

use std::collections::HashMap;

use images::disk::Partition;
use record::recording::{Change, ChangeKind};

use crate::log::Entry;

/// The partitions of one disk, as they were when the recording began.
pub(crate) struct RawWrites {
    /// What messages call the disk.
    disk: String,
    partitions: Vec<Partition>,
    /// For each partition's number, where its last write has ended.
    ends: HashMap<Option<usize>, u64>,
}

impl RawWrites {
    pub(crate) fn new(disk: String, partitions: Vec<Partition>) -> Self {
        Self { disk, partitions, ends: HashMap::new() }
    }

    fn partition_of(&self, write: Entry) -> Option<&Partition> {
        self.partitions.iter().find(|partition| partition.bytes.contains(&write.offset))
    }

    /// Where a write goes: `partition 4 (root-b) of the disk`, or the disk itself.
    pub(crate) fn target_of(&self, write: Entry) -> String {
        let disk = &self.disk;
        match self.partition_of(write) {
            Some(Partition { number, name, .. }) if name.is_empty() => format!("partition {number} of {disk}"),
            Some(Partition { number, name, .. }) => format!("partition {number} ({name}) of {disk}"),
            None => disk.clone(),
        }
    }

    /// Notes a write, and returns the change that it stands for.
    pub(crate) fn note(&mut self, write: Entry) -> Change {
        let number = self.partition_of(write).map(|partition| partition.number);
        let is_sequential = self.ends.insert(number, write.range().end) == Some(write.offset);
        Change { path: self.target_of(write), kind: ChangeKind::Raw { is_sequential } }
    }
}
