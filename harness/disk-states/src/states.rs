//! Goes through a recording, and finds the states that a power cut can leave.

use std::collections::BTreeSet;

use record::recording::{Change, DiskState, FileAtRisk, LostWrite, Recording};

use crate::cache::{CachedWrite, first_half, overtaken};
use crate::changes::Stamps;
use crate::damage::DamagedVersion;
use crate::digest::digest_of;
use crate::examined::{Examined, LOGS};
use crate::log::Entry;
use crate::order::{Cut, OrderedEntry, Sample, order};
use crate::raw::RawWrites;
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
    let replay = Replay::run(input, Vec::new()).await?;
    // Only the end of a recording shows whose times count.
    let stamps: Vec<Stamps> = replay.examined.iter().map(|one| one.stamp_finder.stamps()).collect();
    if stamps.iter().all(Stamps::is_empty) {
        return replay.finish();
    }
    drop(replay);
    Replay::run(input, stamps).await?.finish()
}

/// The disks after some of the writes, and the states up to there.
struct Replay<'a> {
    recorded: &'a [RecordedDisk],
    disks: Vec<ReplayedDisk>,
    log_bytes: Vec<u64>,
    examined: Vec<Examined>,
    /// For each disk, its writes that go where files are not compared.
    raw: Vec<RawWrites>,
    /// Those of them since the last cut, once for each partition.
    raw_changes: Vec<Change>,
    /// Whether any write so far has gone there.
    had_unknown_change: bool,
    states: Vec<DiskState>,
    /// The changes that lead to each state, each with the index of its file system unless it is a raw write.
    changes: Vec<Vec<(Option<usize>, Change)>>,
    /// For each disk, the writes since its last flush.
    cached: Vec<Vec<CachedWrite>>,
    cache_states: Vec<DiskState>,
    not_examined: BTreeSet<String>,
    omissions: BTreeSet<String>,
    /// How many writes have no known order among those of other disks.
    unordered_writes: usize,
}

impl<'a> Replay<'a> {
    /// Goes through all writes. `stamps` is empty, or has an entry for each file system that is examined.
    async fn run(input: &'a Input, stamps: Vec<Stamps>) -> Result<Self, Error> {
        let mut replay = Self::open(&input.disks)?;
        replay.examined.iter_mut().zip(stamps).for_each(|(one, stamps)| one.stamps = stamps);
        let logs: Vec<&[Entry]> = replay.disks.iter().map(|disk| disk.log.entries.as_slice()).collect();
        let ordered = order(&logs, &input.samples);

        // The time of the last entry, if the power can be cut after it.
        let mut cut_at_ms = None;
        for (index, next) in ordered.iter().enumerate() {
            if next.entry.bytes == 0 {
                replay.empty_cache(next.disk, cut_at_ms);
            }
            let is_needless = replay.apply(next)?;
            cut_at_ms = (next.cut == Cut::Possible || index + 1 == ordered.len()).then_some(next.at_ms);
            let has_effect = cut_at_ms.map(|at_ms| replay.cut(at_ms)).transpose()? == Some(true);
            if !is_needless {
                replay.cache(next, has_effect);
            }
            // This lets the caller cancel.
            tokio::task::yield_now().await;
        }
        (0..input.disks.len()).for_each(|disk| replay.empty_cache(disk, cut_at_ms));
        Ok(replay)
    }

    fn open(recorded: &'a [RecordedDisk]) -> Result<Self, Error> {
        let log_bytes = vec![0; recorded.len()];
        let mut replay = Self {
            recorded,
            disks: recorded.iter().map(ReplayedDisk::open).collect::<Result<_, _>>()?,
            states: vec![DiskState { log_bytes: log_bytes.clone(), digest: Some(0), ..DiskState::default() }],
            log_bytes,
            examined: Vec::new(),
            raw: Vec::new(),
            raw_changes: Vec::new(),
            had_unknown_change: false,
            changes: vec![Vec::new()],
            cached: vec![Vec::new(); recorded.len()],
            cache_states: Vec::new(),
            not_examined: BTreeSet::new(),
            omissions: BTreeSet::new(),
            unordered_writes: 0,
        };
        for (index, disk) in recorded.iter().enumerate() {
            let partitions = images::disk::partitions_of(&replay.disks[index]);
            let starts = images::disk::volume_starts(&partitions);
            replay.raw.push(RawWrites::new(disk.name.clone(), partitions));
            if !disk.is_own {
                replay.open_volumes(index, &starts)?;
            }
        }
        Ok(replay)
    }

    /// Opens each mounted ext4 file system of a disk that is written to, and notes what else is.
    fn open_volumes(&mut self, index: usize, starts: &[u64]) -> Result<(), Error> {
        let (disk, name) = (&self.disks[index], &self.recorded[index].name);
        let writes = || disk.log.entries.iter().filter(|entry| entry.bytes > 0);
        let mut ranges = Vec::new();
        for &start in starts {
            let Some(range) = ext4::range_at(disk, start)? else { continue };
            let Some(first_write) = writes().find(|write| range.contains(&write.offset)) else { continue };
            if ext4::is_mounted(disk, start, *first_write)? {
                ranges.push(range);
            }
        }

        let others = writes().filter(|write| !ranges.iter().any(|range| range.contains(&write.offset)));
        self.not_examined.extend(others.map(|write| self.raw[index].target_of(*write)));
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

    /// Applies an entry. Returns whether it is a raw write of data that the disk has already.
    fn apply(&mut self, &OrderedEntry { disk: index, entry, cut, .. }: &OrderedEntry) -> Result<bool, Error> {
        self.log_bytes[index] = entry.end;
        if entry.bytes == 0 || self.recorded[index].is_own {
            return Ok(false);
        }
        self.unordered_writes += usize::from(cut == Cut::OrderUnknown);

        let disk = &mut self.disks[index];
        let mut touched: Vec<&mut Examined> = self.examined.iter_mut().collect();
        touched.retain(|one| one.is_touched_by(index, entry));
        touched.iter_mut().try_for_each(|one| one.before_write(disk, entry))?;
        let was_covered = touched.iter().any(|one| one.covers(index, entry));
        // An image has many blocks that the slot holds already.
        let is_needless = !was_covered && !disk.would_change(entry, entry.range())?;
        disk.apply(entry);
        touched.iter_mut().try_for_each(|one| one.after_write(disk, entry))?;

        if !touched.iter().any(|one| one.covers(index, entry)) {
            let change = self.raw[index].note(entry);
            if !is_needless && self.raw_changes.iter().all(|other| other.path != change.path) {
                self.had_unknown_change = true;
                self.raw_changes.push(change);
            }
        }
        Ok(is_needless)
    }

    /// Cuts the power here. Returns whether that leaves a new state, with other files than the one before.
    fn cut(&mut self, at_ms: u64) -> Result<bool, Error> {
        let taken = self.examined.iter_mut().map(|one| one.take_changes(&self.disks[one.disk]));
        let (changes, versions): (Vec<_>, Vec<_>) = taken.collect::<Result<_, _>>()?;
        let of_volume =
            |(index, changes): (usize, Vec<Change>)| changes.into_iter().map(move |change| (Some(index), change));
        let mut changes: Vec<(Option<usize>, Change)> = changes.into_iter().enumerate().flat_map(of_volume).collect();
        changes.extend(self.raw_changes.drain(..).map(|change| (None, change)));

        let is_new = !changes.is_empty();
        if is_new {
            Error::check_count(self.states.len() + 1, "states", STATES_MAX)?;
            let more_changes = changes.len().saturating_sub(CHANGES_MAX);
            changes.sort_by_key(|(_, change)| (change.path.starts_with(LOGS), change.kind.rank()));
            changes.truncate(CHANGES_MAX);
            changes.shrink_to_fit();
            let sum = self.examined.iter().try_fold(0_u64, |sum, one| Some(sum.wrapping_add(one.digest()?)));
            let digest = sum.filter(|_| !self.had_unknown_change);
            self.states.push(DiskState { at_ms, more_changes, digest, ..DiskState::default() });
            self.changes.push(changes);
        }

        // Of equal points, a state has the last, so that the last state has all writes.
        let index = self.states.len() - 1;
        self.states[index].log_bytes.clone_from(&self.log_bytes);
        self.examined.iter_mut().zip(versions).for_each(|(one, versions)| one.note_state(index, versions));
        Ok(is_new)
    }

    /// Puts the entry that was just applied into its disk's cache, and adds the state that has only half of it.
    fn cache(&mut self, &OrderedEntry { disk, entry, cut, at_ms }: &OrderedEntry, has_effect: bool) {
        let recorded = &self.recorded[disk];
        if entry.bytes == 0 || recorded.is_own || cut == Cut::Preparing {
            return;
        }
        if !recorded.logs_all_flushes {
            let name = &recorded.name;
            self.omissions
                .insert(format!("no state loses the cache of {name}, since QEMU does not log all its flushes"));
            return;
        }

        let write = CachedWrite { entry, has_effect };
        self.cached[disk].push(write);
        if let Some(kept_bytes) = first_half(entry).filter(|_| has_effect) {
            self.lose(disk, write, kept_bytes, at_ms);
        }
    }

    /// Empties a disk's cache. If the power can be cut now, adds the states that lack one of its writes.
    fn empty_cache(&mut self, disk: usize, cut_at_ms: Option<u64>) {
        let cached = std::mem::take(&mut self.cached[disk]);
        let Some(at_ms) = cut_at_ms else { return };
        for write in overtaken(&cached) {
            self.lose(disk, *write, 0, at_ms);
        }
    }

    /// Adds the state that has all writes so far, but only `kept_bytes` of one, unless no boot would read that one.
    fn lose(&mut self, disk: usize, CachedWrite { entry, has_effect }: CachedWrite, kept_bytes: u64, at_ms: u64) {
        if self.disks[disk].has_replaced(entry) {
            return;
        }
        let name = &self.recorded[disk].name;
        let volume = self.examined.iter().find(|one| one.covers(disk, entry));
        let file = volume.and_then(|volume| volume.written_by(entry));
        let target = match (&file, volume) {
            (Some((path, _)), _) => path.clone(),
            (None, Some(volume)) if has_effect || volume.writes_metadata(entry) => format!("the metadata on {name}"),
            (None, Some(_)) => return,
            (None, None) => self.raw[disk].target_of(entry),
        };
        if self.cache_states.len() == STATES_MAX {
            self.omissions.insert(format!("only the first {STATES_MAX} states with a lost write were found"));
            return;
        }

        let whole = self.states.last().and_then(|state| state.digest);
        let whole_state = self.states.len() as u32;
        self.cache_states.push(DiskState {
            at_ms,
            log_bytes: self.log_bytes.clone(),
            digest: whole.zip(file).map(|both| digest_of((both, entry.bytes, kept_bytes))),
            lost_write: Some(Box::new(LostWrite { disk, log_end: entry.end, kept_bytes, target, whole_state })),
            ..DiskState::default()
        });
    }

    fn finish(self) -> Result<Recording, Error> {
        let Self { recorded, examined, mut states, changes, mut not_examined, mut omissions, unordered_writes, .. } =
            self;
        let on_node = |(volume, change): (Option<usize>, Change)| match volume {
            Some(index) => examined[index].change_on_node(change),
            None => change,
        };
        for (state, changes) in states.iter_mut().zip(changes) {
            state.changes = changes.into_iter().map(on_node).collect();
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
        omissions.extend((unordered_writes > 0).then_some(unordered));

        let entries = || self.disks.iter().flat_map(|disk| &disk.log.entries);
        Ok(Recording {
            writes: entries().filter(|entry| entry.bytes > 0).count() as u64,
            flushes: entries().filter(|entry| entry.bytes == 0).count() as u64,
            size_bytes: self.log_bytes.iter().sum(),
            not_examined: Vec::from_iter(not_examined),
            omissions: Vec::from_iter(omissions),
            states,
            cache_states: self.cache_states,
            files,
            ..Recording::default()
        })
    }
}

fn at_risk(path: String, version: DamagedVersion, all: &[DiskState]) -> FileAtRisk {
    let DamagedVersion { states, damage, size, is_program, .. } = version;
    let [from_ms, to_ms] = [states.start, states.end].map(|index| all[index.min(all.len() - 1)].at_ms);
    let numbers = [states.start as u32 + 1, states.end as u32];
    FileAtRisk { path, damage, size_bytes: size, is_program, from_ms, to_ms, states: numbers }
}
