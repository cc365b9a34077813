//! Goes through a recording, and finds all states that a power cut can leave.

use std::collections::BTreeSet;

use record::recording::{Change, DiskState, FileAtRisk, Recording};

use crate::damage::DamagedVersion;
use crate::examined::{Examined, LOGS};
use crate::log::Entry;
use crate::order::{Cut, OrderedEntry, Sample, order};
use crate::replayed::ReplayedDisk;
use crate::{Error, RecordedDisk, ext4};

const STATES_MAX: usize = 100_000;
const DAMAGED_FILES_MAX: usize = 50_000;
/// How many of the changes that lead to a state are listed.
const CHANGES_MAX: usize = 4;

/// A recording that has ended.
#[derive(Debug, Clone)]
pub struct Input {
    pub disks: Vec<RecordedDisk>,
    /// The last one has the final sizes of the logs.
    pub samples: Vec<Sample>,
}

/// Returns what the recording shows. Its name, its times and the lines of the journal are left to the caller.
pub async fn find_states(input: &Input) -> Result<Recording, Error> {
    let mut replay = Replay::open(&input.disks)?;
    let logs: Vec<&[Entry]> = replay.disks.iter().map(|disk| disk.log.entries.as_slice()).collect();
    let ordered = order(&logs, &input.samples);

    for (index, next) in ordered.iter().enumerate() {
        replay.apply(next)?;
        if next.cut == Cut::Possible || index + 1 == ordered.len() {
            replay.cut(next.at_ms)?;
        }
        // This lets the caller cancel.
        tokio::task::yield_now().await;
    }

    let writes = ordered.iter().filter(|one| one.entry.bytes > 0).count();
    Ok(Recording {
        writes: writes as u64,
        flushes: (ordered.len() - writes) as u64,
        size_bytes: replay.log_bytes.iter().sum(),
        ..replay.finish()?
    })
}

/// The disks after some of the writes, and the states up to there.
struct Replay<'a> {
    recorded: &'a [RecordedDisk],
    disks: Vec<ReplayedDisk>,
    log_bytes: Vec<u64>,
    examined: Vec<Examined>,
    /// Whether a write since the last cut has gone where files are not compared.
    has_unknown_change: bool,
    states: Vec<DiskState>,
    /// The changes that lead to each state, each with the index of its file system.
    changes: Vec<Vec<(usize, Change)>>,
    not_examined: BTreeSet<String>,
    /// How many writes have no known order among those of other disks.
    unordered_writes: usize,
}

impl<'a> Replay<'a> {
    fn open(recorded: &'a [RecordedDisk]) -> Result<Self, Error> {
        let log_bytes = vec![0; recorded.len()];
        let mut replay = Self {
            recorded,
            disks: recorded.iter().map(ReplayedDisk::open).collect::<Result<_, _>>()?,
            states: vec![DiskState { log_bytes: log_bytes.clone(), ..DiskState::default() }],
            log_bytes,
            examined: Vec::new(),
            has_unknown_change: false,
            changes: vec![Vec::new()],
            not_examined: BTreeSet::new(),
            unordered_writes: 0,
        };
        for (index, _) in recorded.iter().enumerate().filter(|(_, disk)| !disk.is_own) {
            replay.open_volumes(index)?;
        }
        Ok(replay)
    }

    /// Opens each ext4 file system of a disk that is written to, and notes what else is.
    fn open_volumes(&mut self, index: usize) -> Result<(), Error> {
        let (disk, name) = (&self.disks[index], &self.recorded[index].name);
        let writes = || disk.log.entries.iter().filter(|entry| entry.bytes > 0);
        let mut ranges = Vec::new();
        for start in images::disk::volume_starts(disk) {
            ranges.extend(ext4::range_at(disk, start)?);
        }
        ranges.retain(|range| writes().any(|write| range.contains(&write.offset)));

        if writes().any(|write| !ranges.iter().any(|range| range.contains(&write.offset))) {
            self.not_examined.insert(format!("the parts of {name} that are not ext4"));
        }
        for range in ranges {
            match Examined::open(index, disk, range) {
                Ok(one) => self.examined.push(one),
                Err(error @ (Error::Unreadable(_) | Error::TooMany { .. })) => {
                    self.not_examined.insert(format!("a file system on {name} ({error})"));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn apply(&mut self, &OrderedEntry { disk: index, entry, cut, .. }: &OrderedEntry) -> Result<(), Error> {
        self.log_bytes[index] = entry.end;
        if entry.bytes == 0 || self.recorded[index].is_own {
            return Ok(());
        }
        self.unordered_writes += usize::from(cut == Cut::OrderUnknown);

        let disk = &mut self.disks[index];
        let mut touched: Vec<&mut Examined> = self.examined.iter_mut().collect();
        touched.retain(|one| one.is_touched_by(index, entry));
        touched.iter_mut().try_for_each(|one| one.before_write(disk, entry))?;
        disk.apply(entry);
        touched.iter_mut().try_for_each(|one| one.after_write(disk, entry))?;

        self.has_unknown_change |= !touched.iter().any(|one| one.covers(index, entry));
        Ok(())
    }

    /// Cuts the power here. That leaves a new state, unless the files are those of the one before.
    fn cut(&mut self, at_ms: u64) -> Result<(), Error> {
        let (changes, versions): (Vec<_>, Vec<_>) = self.examined.iter_mut().map(Examined::take_changes).unzip();
        let of_volume = |(index, changes): (usize, Vec<Change>)| changes.into_iter().map(move |change| (index, change));
        let mut changes: Vec<(usize, Change)> = changes.into_iter().enumerate().flat_map(of_volume).collect();

        if std::mem::take(&mut self.has_unknown_change) || !changes.is_empty() {
            Error::check_count(self.states.len() + 1, "states", STATES_MAX)?;
            let more_changes = changes.len().saturating_sub(CHANGES_MAX);
            changes.sort_by_key(|(_, change)| (change.path.starts_with(LOGS), change.kind.rank()));
            changes.truncate(CHANGES_MAX);
            changes.shrink_to_fit();
            self.states.push(DiskState { at_ms, more_changes, ..DiskState::default() });
            self.changes.push(changes);
        }

        // Of equal points, a state has the last, so that the last state has all writes.
        let index = self.states.len() - 1;
        self.states[index].log_bytes.clone_from(&self.log_bytes);
        self.examined.iter_mut().zip(versions).for_each(|(one, versions)| one.note_state(index, versions));
        Ok(())
    }

    fn finish(self) -> Result<Recording, Error> {
        let Self { recorded, examined, mut states, changes, mut not_examined, unordered_writes, .. } = self;
        for (state, changes) in states.iter_mut().zip(changes) {
            state.changes = changes.into_iter().map(|(index, change)| examined[index].change_on_node(change)).collect();
        }
        for one in &examined {
            let name = &recorded[one.disk].name;
            not_examined
                .extend(one.lost.iter().map(|why| format!("a file system on {name}, from some point on ({why})")));
        }

        let damaged = examined.iter().flat_map(|one| one.damaged_files(states.len()));
        let files: Vec<FileAtRisk> = damaged.map(|(path, version)| at_risk(path, version, &states)).collect();
        Error::check_count(files.len(), "damaged files", DAMAGED_FILES_MAX)?;

        let unordered = format!(
            "{unordered_writes} of the writes came too close to those of another disk to know their order, and have no state"
        );
        let omissions = Vec::from_iter((unordered_writes > 0).then_some(unordered));
        Ok(Recording { not_examined: Vec::from_iter(not_examined), omissions, states, files, ..Recording::default() })
    }
}

fn at_risk(path: String, version: DamagedVersion, all: &[DiskState]) -> FileAtRisk {
    let DamagedVersion { states, damage, size, is_program, .. } = version;
    let [from_ms, to_ms] = [states.start, states.end].map(|index| all[index.min(all.len() - 1)].at_ms);
    let numbers = [states.start as u32 + 1, states.end as u32];
    FileAtRisk { path, damage, size_bytes: size, is_program, from_ms, to_ms, states: numbers }
}
