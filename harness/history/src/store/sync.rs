//! Synchronizes the index with the run folders.

use std::fs;
use std::io;
use std::time::{Duration, SystemTime};

use camino::Utf8Path;
use rusqlite::OptionalExtension as _;

use super::{Store, rows};
use crate::run::IndexedRun;
use crate::run_folder::{is_named_as_a_run, is_run_id, is_torn, read_run};
use crate::{Error, totals};

/// A modification time is only reliable once it is this old: some file systems have a resolution of one second, so a
/// further change may not update it.
const MTIME_RELIABLE_AFTER: Duration = Duration::from_secs(2);
/// A run folder that is younger than this may not have its `run.json` yet.
const STARTUP_GRACE: Duration = Duration::from_secs(60);
/// Maximum number of runs written in one transaction, so that other harnesses are not blocked for long.
const BATCH: usize = 500;

/// The result of bringing the index up to date.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Synced {
    /// Runs that were added, or have finished since the last sync.
    pub added: usize,
    /// Runs whose folders are gone.
    pub removed: usize,
    /// The first few unreadable folders, each with the reason. Runs that are just starting are not included.
    pub unreadable: Vec<String>,
    /// The total number of unreadable folders.
    pub unreadable_count: usize,
}

impl Synced {
    /// Maximum number of unreadable folders listed by name.
    const NAMED_MAX: usize = 5;

    fn cannot_read(&mut self, error: &Error) {
        self.unreadable_count += 1;
        if self.unreadable.len() < Self::NAMED_MAX {
            self.unreadable.push(record::error::chain_of(error).join(": "));
        }
    }
}

impl Store {
    /// Adds runs whose folders are not indexed yet, and removes runs whose folders are gone. If nothing has changed
    /// since the last sync, this only checks the runs folder itself and the runs without a verdict.
    ///
    /// # Errors
    /// [`Error`] if the index cannot be written or the runs folder cannot be read. Unreadable run folders are reported
    /// in the result instead.
    pub fn sync(&mut self) -> Result<Synced, Error> {
        let mut synced = Synced::default();
        let runs = self.runs_dir();
        self.add_ended(&runs, &mut synced)?;
        let changed = changed_at(&runs)?;
        if changed.is_some() && changed.map(nanoseconds) == self.seen("runs")? {
            return Ok(synced);
        }
        // The index is read before the folders are listed: otherwise, a run that another harness adds meanwhile would
        // look like one whose folder is gone.
        let indexed: Vec<String> = self.rows("SELECT id FROM runs ORDER BY id", &[], |row| row.get(0))?;
        let on_disk = list_run_ids(&runs)?;
        let (gone, new) = differences(&indexed, &on_disk);
        synced.removed = gone.len();
        if !gone.is_empty() {
            self.write(|tx| totals::remove(tx, &gone))?;
        }
        let all_read = self.add(&runs, &new, &mut synced)?;
        // An unreadable folder may be fixed without any change to the runs folder, so it has to be retried.
        if let Some(changed) = changed.filter(|changed| all_read && age(*changed) > MTIME_RELIABLE_AFTER) {
            self.write(|tx| {
                tx.execute("INSERT OR REPLACE INTO seen VALUES ('runs', ?)", [nanoseconds(changed)]).map(drop)
            })?;
        }
        Ok(synced)
    }

    /// Returns the folders of runs that were cut off before their records were written, each with its modification
    /// time. Other unindexed folders are left alone: copies of runs, a user's own folders, malformed documents.
    pub(crate) fn torn_folders(&self, runs: &Utf8Path) -> Result<Vec<(String, SystemTime)>, Error> {
        // List the folders first, so that a run that another harness adds in the meantime is found in the index.
        let on_disk = list_run_ids(runs)?;
        let indexed: Vec<String> = self.rows("SELECT id FROM runs ORDER BY id", &[], |row| row.get(0))?;
        let (_, new) = differences(&indexed, &on_disk);
        let with_time = |id: &String| Ok(changed_at(&runs.join(id))?.map(|changed| (id.clone(), changed)));
        let torn = new.into_iter().filter(|id| is_named_as_a_run(id) && is_torn(&runs.join(id)));
        torn.filter_map(|id| with_time(id).transpose()).collect()
    }

    /// Rebuilds the index from the run folders.
    pub fn rebuild(&mut self) -> Result<Synced, Error> {
        // Sync first, so that runs whose folders were deleted since the last sync stay in the totals.
        self.sync()?;
        self.write(|tx| tx.execute_batch("DELETE FROM documents; DELETE FROM runs; DELETE FROM seen;"))?;
        self.sync()
    }

    /// Re-reads unfinished runs that now have a verdict.
    fn add_ended(&mut self, runs: &Utf8Path, synced: &mut Synced) -> Result<(), Error> {
        let open: Vec<String> = self.rows("SELECT id FROM runs WHERE outcome = 'unfinished'", &[], |row| row.get(0))?;
        let ended: Vec<&String> =
            open.iter().filter(|id| runs.join(id).join("verdict.json").symlink_metadata().is_ok()).collect();
        self.add(runs, &ended, synced).map(drop)
    }

    /// Reads run folders into the index. Returns whether all of them could be read.
    fn add(&mut self, runs: &Utf8Path, ids: &[&String], synced: &mut Synced) -> Result<bool, Error> {
        let mut all_read = true;
        for batch in ids.chunks(BATCH) {
            let mut read: Vec<IndexedRun> = Vec::with_capacity(batch.len());
            for id in batch {
                let folder = runs.join(id);
                match read_named(&folder, id) {
                    Ok(run) => read.push(run),
                    Err(error) => {
                        all_read = false;
                        let is_young = changed_at(&folder)?.is_some_and(|changed| age(changed) <= STARTUP_GRACE);
                        if !(is_young && is_named_as_a_run(id) && is_torn(&folder)) {
                            synced.cannot_read(&error);
                        }
                    }
                }
            }
            self.write(|tx| read.iter().try_for_each(|run| rows::put(tx, run)))?;
            synced.added += read.len();
        }
        Ok(all_read)
    }

    fn seen(&self, what: &str) -> Result<Option<i64>, Error> {
        let seen = self.connection.query_row("SELECT value FROM seen WHERE what = ?", [what], |row| row.get(0));
        seen.optional().map_err(|source| self.index_error(source))
    }
}

/// Reads a run folder, and checks that the run has the folder's name.
fn read_named(folder: &Utf8Path, id: &str) -> Result<IndexedRun, Error> {
    let run = read_run(folder)?;
    if run.id == id {
        return Ok(run);
    }
    Err(Error::Document { path: folder.to_string(), why: format!("folder name does not match the run id {}", run.id) })
}

/// Returns the items only in `first` and those only in `second`. Both must be sorted. For 100,000 runs, this is several
/// times faster than using sets.
fn differences<'a>(first: &'a [String], second: &'a [String]) -> (Vec<&'a String>, Vec<&'a String>) {
    let (mut only_first, mut only_second) = (Vec::new(), Vec::new());
    let (mut left, mut right) = (first.iter().peekable(), second.iter().peekable());
    loop {
        match (left.peek(), right.peek()) {
            (Some(one), Some(other)) if one == other => {
                left.next();
                right.next();
            }
            (Some(one), other) if other.is_none_or(|other| one < other) => only_first.extend(left.next()),
            (_, Some(_)) => only_second.extend(right.next()),
            (_, None) => return (only_first, only_second),
        }
    }
}

/// Lists the subfolders of the runs folder that are valid run ids, sorted.
fn list_run_ids(runs: &Utf8Path) -> Result<Vec<String>, Error> {
    let failed = |source| Error::Io { action: "list", path: runs.to_owned(), source };
    let entries = match fs::read_dir(runs) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(failed(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed)?;
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        names.extend(entry.file_name().into_string().ok().filter(|name| is_folder && is_run_id(name)));
    }
    names.sort_unstable();
    Ok(names)
}

/// Returns a folder's modification time; `None` if it does not exist.
fn changed_at(folder: &Utf8Path) -> Result<Option<SystemTime>, Error> {
    match fs::metadata(folder).and_then(|meta| meta.modified()) {
        Ok(changed) => Ok(Some(changed)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::Io { action: "access", path: folder.to_owned(), source }),
    }
}

fn age(then: SystemTime) -> Duration {
    SystemTime::now().duration_since(then).unwrap_or_default()
}

fn nanoseconds(time: SystemTime) -> i64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn differences_match_set_difference(first in prop::collection::btree_set("[ab]{1,3}", 0..9), second in prop::collection::btree_set("[ab]{1,3}", 0..9)) {
            let (one, other): (Vec<_>, Vec<_>) = (first.iter().cloned().collect(), second.iter().cloned().collect());
            let expected = (first.difference(&second).collect::<Vec<_>>(), second.difference(&first).collect::<Vec<_>>());
            prop_assert_eq!(differences(&one, &other), expected);
        }
    }
}
