//! Goes through a recording, and finds the states that are worth trying.

use std::collections::HashSet;
use std::fs::File;
use std::ops::Range;

use camino::Utf8PathBuf;
use kvm::Supervisor;
use record::recording::{DiskState, Recording};

use crate::damage::DamagedVersion;
use crate::debugfs::Debugfs;
use crate::log::{Entry, Log};
use crate::order::{Sample, order};
use crate::tree::{Tracker, Tree};
use crate::volume::{Superblock, Volume};
use crate::{Error, RecordedDisk, states};

/// A recording that has ended.
#[derive(Debug, Clone)]
pub struct Input {
    pub disks: Vec<RecordedDisk>,
    /// The last one has the final sizes of the logs.
    pub samples: Vec<Sample>,
    /// An empty folder that only this user can enter, with room for three copies of the data on a disk.
    pub scratch: Utf8PathBuf,
}

/// A file system whose files are compared.
struct Examined {
    disk: usize,
    volume: Volume,
    tracker: Tracker,
    /// Without a final slash.
    mount_point: String,
}

/// Returns what the recording shows. Its name, its times and the lines of the journal are left to the caller.
pub async fn choose(input: &Input, supervisor: Supervisor) -> Result<Recording, Error> {
    let logs: Vec<Log> = input.disks.iter().map(RecordedDisk::open_log).collect::<Result<_, _>>()?;
    let debugfs = Debugfs::new(supervisor, &input.scratch);

    let mut examined = Vec::new();
    let mut not_examined = Vec::new();
    for (index, (disk, log)) in input.disks.iter().zip(&logs).enumerate() {
        if !disk.is_own && writes(log).next().is_some() {
            let source = Source { index, disk, log, input, debugfs: &debugfs };
            source.open_volumes(&mut examined, &mut not_examined).await?;
        }
    }

    let points = replay(&logs, &input.samples, &mut examined).await?;
    let damaged = examined.iter().flat_map(|one| damaged_files(one, points.len())).collect();
    let (states, files) = states::choose(&points, damaged, not_examined.is_empty())?;

    let write_count: usize = logs.iter().map(|log| writes(log).count()).sum();
    let entry_count: usize = logs.iter().map(|log| log.entries.len()).sum();
    Ok(Recording {
        writes: write_count as u64,
        flushes: (entry_count - write_count) as u64,
        size_bytes: logs.iter().filter_map(|log| log.entries.last()).map(|entry| entry.end).sum(),
        not_examined,
        states,
        files,
        ..Recording::default()
    })
}

fn writes(log: &Log) -> impl Iterator<Item = &Entry> {
    log.entries.iter().filter(|entry| entry.bytes > 0)
}

/// One disk that was written to.
struct Source<'a> {
    index: usize,
    disk: &'a RecordedDisk,
    log: &'a Log,
    input: &'a Input,
    debugfs: &'a Debugfs,
}

impl Source<'_> {
    /// Adds each ext4 file system that was written to, and says what else was.
    async fn open_volumes(&self, examined: &mut Vec<Examined>, not_examined: &mut Vec<String>) -> Result<(), Error> {
        let path = self.input.scratch.join("disk.raw");
        let raw = self.disk.flatten(&path)?;
        let size = raw.metadata().map_err(Error::io("read", &path))?.len();
        let range_at = |start: u64| Some(start..start.saturating_add(Superblock::at(&raw, start)?.bytes()).min(size));
        let mut ranges: Vec<Range<u64>> = images::disk::volume_starts(&raw).into_iter().filter_map(range_at).collect();
        ranges.retain(|range| writes(self.log).any(|write| range.contains(&write.offset)));

        if writes(self.log).any(|write| !ranges.iter().any(|range| range.contains(&write.offset))) {
            not_examined.push(format!("the writes to {} that are not to ext4", self.disk.name));
        }
        for range in ranges {
            match self.open_volume(&raw, range).await {
                Ok(one) => examined.push(one),
                Err(error @ (Error::Unreadable(_) | Error::TooMany { .. })) => {
                    not_examined.push(format!("a file system on {} ({error})", self.disk.name));
                }
                Err(error) => return Err(error),
            }
        }
        std::fs::remove_file(&path).map_err(Error::io("remove", &path))
    }

    /// Compares the first state of a file system with its last.
    async fn open_volume(&self, raw: &File, range: Range<u64>) -> Result<Examined, Error> {
        let copy = || {
            let path = self.input.scratch.join(format!("volume-{}-{}.raw", self.index, range.start));
            Volume::copy(raw, range.clone(), &path, self.debugfs.clone())
        };

        let mut volume = copy()?;
        let first = Tree::read(&mut volume).await?;
        for entry in writes(self.log) {
            self.log.read(*entry, |offset, data| volume.write(offset, data))?;
            // This lets the caller cancel.
            tokio::task::yield_now().await;
        }
        let last = Tree::read(&mut volume).await?;
        let mount_point = if last.is_root() { String::new() } else { volume.mount_point() };
        drop(volume);

        let mount_point = mount_point.trim_end_matches('/').to_owned();
        Ok(Examined { disk: self.index, volume: copy()?, tracker: Tracker::new(&first, &last), mount_point })
    }
}

/// Applies all writes in order, and reads the files whenever they may have changed. Returns the points at which the
/// power can be cut: after each commit of a journal, after each flush, and at the end.
async fn replay(logs: &[Log], samples: &[Sample], examined: &mut [Examined]) -> Result<Vec<DiskState>, Error> {
    let entries: Vec<&[Entry]> = logs.iter().map(|log| log.entries.as_slice()).collect();
    let ordered = order(&entries, samples);

    let mut now = DiskState { at_ms: 0, log_bytes: vec![0; logs.len()] };
    let mut points = Vec::new();
    let mut has_flushed = false;
    for (index, next) in ordered.iter().enumerate() {
        for one in examined.iter_mut().filter(|one| one.disk == next.disk) {
            match next.entry.bytes {
                0 => one.volume.flush(),
                _ => logs[next.disk].read(next.entry, |offset, data| one.volume.write(offset, data))?,
            }
        }
        now.at_ms = next.at_ms;
        now.log_bytes[next.disk] = next.entry.end;
        has_flushed |= next.entry.bytes == 0;

        let is_last = index + 1 == ordered.len();
        let has_changed = examined.iter().any(|one| one.volume.has_changed);
        if is_last || (next.may_cut && (has_flushed || has_changed)) {
            for one in examined.iter_mut().filter(|one| one.volume.has_changed || is_last) {
                one.tracker.read(&mut one.volume, points.len()).await?;
            }
            points.push(now.clone());
            has_flushed = false;
        }
        tokio::task::yield_now().await;
    }

    if points.is_empty() {
        points.push(now);
    }
    Ok(points)
}

/// The damaged files of a file system, each under only one of its names. Logs are expected to lose their end.
fn damaged_files(examined: &Examined, points: usize) -> Vec<(String, DamagedVersion)> {
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    for (path, history) in &examined.tracker.histories {
        let path = format!("{}{path}", examined.mount_point);
        if path.starts_with("/var/log/") {
            continue;
        }
        let versions = history.damage(&path, points).into_iter();
        let new = versions.filter(|version| seen.insert((version.inode, version.points.clone())));
        found.extend(new.map(|version| (path.clone(), version)));
    }
    found
}
