//! Garbage collection of run logs. Runs that did not fail go first, then failures, then annotated runs. Results are
//! kept: removing those of passes first would inflate every failure rate.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use jiff::Timestamp;
use serde::Serialize;

use crate::find_runs::DOCUMENTS;
use crate::store::rows::{parse_enum, signed, timestamp, unsigned};
use crate::{Error, Outcome, Store, files};

/// Failures are kept this many times longer than other runs.
const FAILURES_TIMES: u32 = 4;
/// Maximum number of results kept, chosen so that all commands stay fast.
const RESULTS_MAX: usize = 100_000;
/// Younger runs without a verdict may still be running and are not removed: a lab can be kept for a week.
const RUNNING_MAX: Duration = Duration::from_secs(8 * 24 * 3600);

/// Retention limits for run logs; `None` means unlimited.
#[derive(Debug, Clone, Copy, Default)]
pub struct Bounds {
    /// The maximum age. Failures are kept four times as long, and annotated runs never expire.
    pub age: Option<Duration>,
    /// The maximum number of runs that keep their logs.
    pub runs: Option<usize>,
    /// The maximum total size of all records, in bytes.
    pub bytes: Option<u64>,
}

/// A candidate for garbage collection.
#[derive(Debug, Clone)]
struct Candidate {
    run: RemovedRun,
    annotated: bool,
    /// The size of its result, which is kept if only its logs are removed.
    result_bytes: u64,
}

/// A run whose logs are removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemovedRun {
    pub id: String,
    pub outcome: Outcome,
    /// When it began, or its folder's modification time if its records are unreadable.
    pub started: Timestamp,
    /// How many bytes were removed.
    pub bytes: u64,
    /// Whether the whole run was removed, including any result. It then no longer counts towards any rate.
    pub wholly: bool,
}

/// What was removed, and what stays.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Collected {
    /// Runs whose logs were removed (or would be, in a dry run), in order of removal.
    pub gone: Vec<RemovedRun>,
    /// How many keep their logs.
    pub kept: usize,
    /// The remaining size of all records, in bytes.
    pub kept_bytes: u64,
}

impl Candidate {
    /// The rank of a run in the order of removal; the lowest go first.
    fn retention_rank(&self) -> u8 {
        match (self.annotated, self.run.outcome) {
            (true, _) => 2,
            (false, Outcome::Failed) => 1,
            (false, _) => 0,
        }
    }

    fn has_result(&self) -> bool {
        self.run.outcome != Outcome::Unfinished
    }

    fn has_logs(&self) -> bool {
        !self.has_result() || self.run.bytes > self.result_bytes
    }

    fn without_logs(self) -> RemovedRun {
        let stays = if self.has_result() { self.result_bytes } else { 0 };
        RemovedRun { bytes: self.run.bytes.saturating_sub(stays), wholly: !self.has_result(), ..self.run }
    }
}

/// Extracts the runs to remove entirely because the results exceed the limits. The oldest go regardless of outcome, so
/// rates over the remaining period do not change.
fn take_oldest(runs: &mut Vec<Candidate>, bounds: Bounds) -> Vec<RemovedRun> {
    runs.sort_by(|a, b| (b.run.started, &b.run.id).cmp(&(a.run.started, &a.run.id)));
    let (mut count, mut bytes) = (0, 0_u64);
    let should_remove = |one: &mut Candidate| {
        count += usize::from(one.has_result());
        bytes = bytes.saturating_add(if one.has_result() { one.result_bytes } else { 0 });
        one.has_result() && (count > RESULTS_MAX || bounds.bytes.is_some_and(|max| bytes > max))
    };
    let mut gone: Vec<Candidate> = runs.extract_if(.., should_remove).collect();
    gone.reverse();
    gone.into_iter().map(|one| RemovedRun { wholly: true, ..one.run }).collect()
}

/// Chooses the runs whose logs are removed.
fn choose(mut runs: Vec<Candidate>, bounds: Bounds, now: Timestamp) -> Collected {
    let mut gone = take_oldest(&mut runs, bounds);
    runs.sort_by(|a, b| {
        (a.retention_rank(), a.run.started, &a.run.id).cmp(&(b.retention_rank(), b.run.started, &b.run.id))
    });
    let age = |run: &RemovedRun| Duration::try_from(now.duration_since(run.started)).unwrap_or_default();
    let mut kept_bytes = runs.iter().map(|candidate| candidate.run.bytes).fold(0, u64::saturating_add);
    runs.retain(Candidate::has_logs);
    let mut kept = runs.len();
    for candidate in runs {
        let age_max = match candidate.retention_rank() {
            0 => bounds.age,
            1 => bounds.age.map(|age| age.saturating_mul(FAILURES_TIMES)),
            _ => None,
        };
        let run = &candidate.run;
        if run.outcome == Outcome::Unfinished && age(run) < RUNNING_MAX {
            continue;
        }
        let should_remove = age_max.is_some_and(|max| age(run) > max)
            || bounds.runs.is_some_and(|max| kept > max)
            || bounds.bytes.is_some_and(|max| kept_bytes > max);
        if should_remove {
            let run = candidate.without_logs();
            kept -= 1;
            kept_bytes = kept_bytes.saturating_sub(run.bytes);
            gone.push(run);
        }
    }
    Collected { gone, kept, kept_bytes }
}

/// The size of a run's result on disk.
fn documents_bytes(folder: &Utf8Path) -> u64 {
    DOCUMENTS.iter().filter_map(|name| folder.join(name).symlink_metadata().ok()).map(|file| file.len()).sum()
}

impl Store {
    /// Removes the logs of runs that exceed the bounds; with `dry`, only reports them. Runs whose lab still exists are
    /// skipped.
    ///
    /// # Errors
    /// [`Error`] for the first file that cannot be removed. All others are still removed.
    pub fn collect(&mut self, bounds: Bounds, dry: bool) -> Result<Collected, Error> {
        self.sync()?;
        let runs = self.runs_dir();
        // A run's id ends with that of its lab, whose folder exists for as long as the lab does.
        let labs = std::fs::read_dir(runs.with_file_name("labs")).into_iter().flatten().flatten();
        let live_labs: HashSet<String> = labs.filter_map(|lab| lab.file_name().into_string().ok()).collect();
        let mut all = self.candidates()?;
        // Older versions did not record the size of the result.
        for one in all.iter_mut().filter(|one| one.has_result() && one.result_bytes == 0) {
            one.result_bytes = documents_bytes(&runs.join(&one.run.id));
        }
        // A run without a result may have grown since it was indexed.
        for one in all.iter_mut().filter(|one| !one.has_result()) {
            one.run.bytes = files::bytes_below(&runs.join(&one.run.id));
        }
        all.extend(self.torn_candidates(&runs)?);
        all.retain(|candidate| candidate.run.id.rsplit('-').next().is_none_or(|lab| !live_labs.contains(lab)));
        let chosen = choose(all, bounds, Timestamp::now());
        if dry || chosen.gone.is_empty() {
            return Ok(chosen);
        }
        let mover = files::RunMover::begin(&runs)?;
        let (mut remaining_sizes, mut removed) = (Vec::new(), Ok(()));
        for gone in &chosen.gone {
            let run_dir = runs.join(&gone.id);
            // Another process may have removed it.
            if run_dir.symlink_metadata().is_err() {
                continue;
            }
            let done = if gone.wholly { mover.remove_run(&gone.id) } else { mover.keep_only(&gone.id, &DOCUMENTS) };
            if done.is_ok() && !gone.wholly {
                remaining_sizes.push((&gone.id, signed(files::bytes_below(&run_dir))));
            }
            // Continue with the other runs if this one cannot be removed.
            removed = removed.and(done);
        }
        drop(mover);
        self.write(|tx| {
            let mut update = tx.prepare("UPDATE runs SET bytes = ?2, result_bytes = ?2 WHERE id = ?1")?;
            remaining_sizes.iter().try_for_each(|one| update.execute(*one).map(drop))
        })?;
        self.sync()?;
        removed.map(|()| chosen)
    }

    /// Returns the folder with undeletable leftovers of removed runs, such as files owned by root, and its size in
    /// bytes.
    #[must_use]
    pub fn remains(&self) -> Option<(Utf8PathBuf, u64)> {
        // This first removes the leftovers of a killed harness.
        files::RunMover::begin(&self.runs_dir()).ok()?.remains()
    }

    /// Returns the run folders that a full disk or a power cut left without records. They count as unfinished runs.
    fn torn_candidates(&self, runs: &Utf8Path) -> Result<Vec<Candidate>, Error> {
        let candidate = |(id, changed): (String, SystemTime)| {
            let folder = runs.join(&id);
            // An annotation counts even if it is malformed.
            let annotated = folder.join("annotation.json").symlink_metadata().is_ok();
            let (started, bytes) =
                (Timestamp::try_from(changed).unwrap_or(Timestamp::MIN), files::bytes_below(&folder));
            let run = RemovedRun { id, outcome: Outcome::Unfinished, started, bytes, wholly: true };
            Candidate { run, annotated, result_bytes: 0 }
        };
        Ok(self.torn_folders(runs)?.into_iter().map(candidate).collect())
    }

    fn candidates(&self) -> Result<Vec<Candidate>, Error> {
        // A cleared annotation keeps its timestamp, so that an import does not restore an older one.
        let all = "SELECT id, outcome, started_ms, bytes, coalesce(cause, '') || coalesce(fix, '') <> '', result_bytes FROM runs";
        self.rows(all, &[], |row| {
            let (started, bytes) = (timestamp(row.get(2)?)?, unsigned(row.get(3)?));
            let run = RemovedRun { id: row.get(0)?, outcome: parse_enum(row.get(1)?)?, started, bytes, wholly: false };
            Ok(Candidate { run, annotated: row.get(4)?, result_bytes: unsigned(row.get(5)?) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Record, State};
    use crate::{Filter, Series};

    /// Creates runs one minute apart: passed, failed, annotated, passed, failed, annotated.
    fn store(state: &State) -> Store {
        let mut store = Store::open(state.path()).unwrap().0;
        for minute in 0..6 {
            let record = Record::new(minute);
            let folder = state.add(&if minute % 3 == 0 { record } else { record.failed("product", None) });
            std::fs::create_dir_all(folder.join("nodes/server-1")).unwrap();
            std::fs::write(folder.join("nodes/server-1/journal.log"), [b'x'; 5_000]).unwrap();
        }
        store.sync().unwrap();
        for minute in [2, 5] {
            store.annotate(Record::new(minute).id(), Some("known"), None).unwrap();
        }
        store
    }

    fn minutes(collected: &Collected) -> Vec<i64> {
        collected.gone.iter().map(|gone| gone.started.as_second() / 60 % 60).collect()
    }

    #[test]
    fn passes_are_collected_first_and_annotated_runs_last() {
        let state = State::new();
        let mut store = store(&state);
        let all = store.candidates().unwrap();
        let now = Record::new(10).run().started;
        let chosen = |bounds| minutes(&choose(all.clone(), bounds, now));
        assert_eq!(chosen(Bounds { runs: Some(1), ..Bounds::default() }), [0, 3, 1, 4, 2]);
        assert!(all.iter().all(|candidate| candidate.run.bytes - candidate.result_bytes == 5_000));
        let bytes = all.iter().map(|candidate| candidate.run.bytes).sum::<u64>() - 1;
        assert_eq!(chosen(Bounds { bytes: Some(bytes), ..Bounds::default() }), [0]);
        let age = |minutes: u64| Bounds { age: Some(Duration::from_secs(60 * minutes)), ..Bounds::default() };
        assert_eq!(chosen(age(8)), [0]);
        assert_eq!(chosen(age(2)), [0, 3, 1], "failures have four times as long");
        assert_eq!(chosen(age(0)), [0, 3, 1, 4]);
        let three = Bounds { runs: Some(3), ..Bounds::default() };
        let dry = store.collect(three, true).unwrap();
        assert_eq!((minutes(&dry).len(), store.runs(&Filter::default(), 10).unwrap().len()), (3, 6));
        assert_eq!(store.collect(three, false).unwrap(), dry);
        let kept = |id: &str| state.runs().join(id).join("nodes").exists();
        let logs: Vec<bool> = (0..6).map(|minute| kept(Record::new(minute).id())).collect();
        assert_eq!(logs, [false, false, true, false, true, true]);
        assert_eq!(store.collect(three, false).unwrap().gone, [], "nothing is removed twice");
    }

    #[test]
    fn missing_result_size_is_measured() {
        let state = State::new();
        let mut store = store(&state);
        store.write(|tx| tx.execute("UPDATE runs SET result_bytes = 0", [])).unwrap();
        let all = Bounds { runs: Some(0), ..Bounds::default() };
        // The last two were annotated after their sizes were recorded.
        assert!(store.collect(all, true).unwrap().gone[..4].iter().all(|gone| gone.bytes == 5_000));
    }

    #[test]
    fn cleaning_up_changes_no_rate_and_no_total() {
        let state = State::new();
        let mut store = store(&state);
        let asked = |store: &Store| {
            let points = store.points(&Series::default()).unwrap();
            (points, store.count(&Filter::default()).unwrap(), store.totals().unwrap())
        };
        let before = asked(&store);
        assert_eq!((before.0.len(), before.1.flaky), (6, 4));
        let none = Bounds { runs: Some(0), age: Some(Duration::ZERO), ..Bounds::default() };
        let collected = store.collect(none, false).unwrap();
        assert_eq!((collected.gone.len(), collected.kept), (6, 0));
        assert!(collected.gone.iter().all(|gone| gone.bytes == 5_000 && !gone.wholly));
        for _ in 0..2 {
            assert!(store.runs(&Filter::default(), 10).unwrap().iter().all(|listed| listed.run.is_only_result()));
            assert_eq!(asked(&store), before);
            store.rebuild().unwrap();
        }
    }

    #[test]
    fn oldest_results_are_removed_but_still_count_in_totals() {
        let state = State::new();
        let mut store = store(&state);
        let totals = store.totals().unwrap();
        let mut runs = store.runs(&Filter::default(), 10).unwrap();
        let bytes = runs.drain(..3).map(|listed| listed.run.result_bytes).sum();
        let three = Bounds { bytes: Some(bytes), ..Bounds::default() };
        let collected = store.collect(three, false).unwrap();
        let wholly: Vec<_> = collected.gone.iter().filter(|gone| gone.wholly).map(|gone| &gone.id).collect();
        assert_eq!(wholly, [0, 1, 2].map(|minute| Record::new(minute).id().to_owned()).iter().collect::<Vec<_>>());
        assert_eq!((collected.kept, collected.kept_bytes), (0, bytes));
        for left in [2, 1, 0] {
            assert_eq!(store.totals().unwrap(), totals);
            // The only pass is removed before the failures that it makes flaky. The totals must not change.
            let oldest = store.runs(&Filter::default(), 10).unwrap().pop().unwrap().run;
            std::fs::remove_dir_all(state.runs().join(oldest.id)).unwrap();
            store.sync().unwrap();
            assert_eq!(store.count(&Filter::default()).unwrap().runs, left);
        }
        assert_eq!(store.totals().unwrap(), totals);
    }

    #[test]
    fn only_the_latest_results_stay() {
        let one = |n: usize| {
            let started = Timestamp::from_second(i64::try_from(n).unwrap()).unwrap();
            let outcome = [Outcome::Passed, Outcome::Failed][n % 2];
            let run = RemovedRun { id: format!("r{n}"), outcome, started, bytes: 9, wholly: false };
            Candidate { run, annotated: n == 0, result_bytes: 9 }
        };
        let all: Vec<Candidate> = (0..RESULTS_MAX + 4).map(one).collect();
        let gone = choose(all, Bounds::default(), Timestamp::now()).gone;
        let ids: Vec<&str> = gone.iter().map(|gone| gone.id.as_str()).collect();
        assert_eq!(ids, ["r0", "r1", "r2", "r3"]);
    }

    #[test]
    fn undeletable_run_does_not_block_others() {
        let state = State::new();
        let mut store = store(&state);
        let logs = |minute| state.runs().join(Record::new(minute).id()).join("nodes");
        // Nested deeper than the removal limit. This run is collected first.
        std::fs::create_dir_all(logs(0).join("d/".repeat(210))).unwrap();
        let none = Bounds { runs: Some(0), ..Bounds::default() };
        let refused = record::error::chain_of(&store.collect(none, false).unwrap_err()).join(": ");
        assert!(refused.contains("folders deep"), "{refused}");
        assert!(logs(0).exists() && (1..6).all(|minute| !logs(minute).exists()));
        // Its leftovers outside the runs folder do not block later collections.
        let nothing = Bounds { bytes: Some(0), ..Bounds::default() };
        store.collect(nothing, false).unwrap_err();
        assert_eq!(std::fs::read_dir(state.runs()).unwrap().count(), 0);
        state.add(&Record::new(7));
        assert_eq!(store.collect(nothing, false).unwrap().gone.len(), 1);
    }

    #[test]
    fn active_runs_are_kept() {
        let state = State::new();
        let mut store = store(&state);
        let mut unfinished = Record::new(20).unfinished();
        unfinished.header["started"] = Timestamp::now().to_string().into();
        state.add(&unfinished);
        std::fs::create_dir_all(state.path().join("labs/l0000")).unwrap();
        let none = Bounds { runs: Some(0), ..Bounds::default() };
        assert_eq!(minutes(&store.collect(none, false).unwrap()), [3, 1, 4, 2, 5]);
        assert!(state.runs().join(Record::new(0).id()).join("nodes").exists());
        assert!(state.runs().join(unfinished.id()).exists());
    }

    #[test]
    fn killed_run_counts_with_its_current_size() {
        let state = State::new();
        let folder = state.add(&Record::new(1).unfinished().with("/started", "2020-12-17T00:00:00Z"));
        let mut store = Store::open(state.path()).unwrap().0;
        store.sync().unwrap();
        std::fs::write(folder.join("events.ndjson"), [b'x'; 5_000]).unwrap();
        let bytes = Bounds { bytes: Some(5_000), ..Bounds::default() };
        let gone = store.collect(bytes, true).unwrap().gone;
        assert!(gone.len() == 1 && gone[0].bytes > 5_000, "{gone:?}");
    }

    #[test]
    fn torn_run_is_collected_as_unfinished() {
        let state = State::new();
        let mut store = store(&state);
        let day = |days: u64| SystemTime::now() - Duration::from_secs(days * 24 * 3600);
        let id = |name: &str| format!("20261101T000000Z-{name}");
        let torn = |name: &str, file: &str, days| {
            let folder = state.runs().join(id(name));
            std::fs::create_dir_all(&folder).unwrap();
            std::fs::write(folder.join("journal.log"), [b'x'; 5_000]).unwrap();
            std::fs::write(folder.join(file), "").unwrap();
            std::fs::File::open(folder).unwrap().set_modified(day(days)).unwrap();
        };
        torn("a-full-disk-aaaaaa", "events.ndjson", 9);
        torn("a-power-cut-bbbbbb", "verdict.json", 9);
        torn("begun-now-cccccc", "events.ndjson", 0);
        torn("in-a-lab-dddddd", "events.ndjson", 9);
        torn("with-words-eeeeee", "annotation.json", 9);
        std::fs::create_dir_all(state.path().join("labs/dddddd")).unwrap();
        let age = Bounds { age: Some(Duration::from_secs(8 * 24 * 3600)), ..Bounds::default() };
        let ids = |collected: &Collected| -> Vec<String> {
            let torn = collected.gone.iter().filter(|gone| gone.outcome == Outcome::Unfinished);
            torn.map(|gone| gone.id.clone()).collect()
        };
        let dry = store.collect(age, true).unwrap();
        let cut_off = ["a-full-disk-aaaaaa", "a-power-cut-bbbbbb", "with-words-eeeeee"].map(id);
        assert_eq!(ids(&dry), cut_off[..2]);
        assert!(dry.gone.iter().filter(|gone| gone.outcome == Outcome::Unfinished).all(|gone| gone.bytes == 5_000));
        let none = Bounds { bytes: Some(0), ..Bounds::default() };
        assert_eq!(ids(&store.collect(none, false).unwrap()), cut_off);
        let mut left: Vec<_> =
            std::fs::read_dir(state.runs()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["begun-now-cccccc", "in-a-lab-dddddd"].map(|name| std::ffi::OsString::from(id(name))));
    }

    #[test]
    fn unindexed_folders_that_are_not_torn_are_kept() {
        let state = State::new();
        let mut store = Store::open(state.path()).unwrap().0;
        let run = Record::new(1);
        let here = state.add(&run);
        // A folder of old runs, copies, and a run whose annotation has a typo.
        Record::new(2).write(&state.runs().join("old"));
        for (record, copy) in [(&run, "keep"), (&run, "backup"), (&run.clone().unfinished(), "second")] {
            let folder = record.write(&state.path().join("elsewhere"));
            std::fs::rename(folder, state.runs().join(format!("{}-{copy}", run.id()))).unwrap();
        }
        std::fs::write(here.join("annotation.json"), "{cause: typo").unwrap();
        let long_ago = SystemTime::now() - Duration::from_secs(99 * 24 * 3600);
        for folder in std::fs::read_dir(state.runs()).unwrap() {
            std::fs::File::open(folder.unwrap().path()).unwrap().set_modified(long_ago).unwrap();
        }
        let none = Bounds { runs: Some(0), bytes: Some(0), age: Some(Duration::ZERO) };
        assert_eq!(store.collect(none, false).unwrap().gone, []);
        assert_eq!(std::fs::read_dir(state.runs()).unwrap().count(), 5);
    }

    #[test]
    fn cleared_annotation_does_not_protect_a_run() {
        let state = State::new();
        let mut store = store(&state);
        store.annotate(Record::new(2).id(), Some(""), Some("")).unwrap();
        let annotated = |store: &Store| store.candidates().unwrap().iter().filter(|run| run.annotated).count();
        assert_eq!(annotated(&store), 1);
        store.rebuild().unwrap();
        assert_eq!(annotated(&store), 1);
    }

    #[test]
    fn nothing_is_collected_through_a_link() {
        let state = State::new();
        let mut store = store(&state);
        let elsewhere = state.path().join("elsewhere");
        std::fs::rename(state.runs(), &elsewhere).unwrap();
        std::os::unix::fs::symlink(&elsewhere, state.runs()).unwrap();
        let none = Bounds { runs: Some(0), ..Bounds::default() };
        let refused = record::error::chain_of(&store.collect(none, false).unwrap_err()).join(": ");
        assert!(refused.contains("found a symlink"), "{refused}");
        assert_eq!(std::fs::read_dir(&elsewhere).unwrap().count(), 6);
    }

    /// The index is in the state folder, so the ids in it are untrusted.
    #[test]
    fn run_id_cannot_escape_the_runs_folder() {
        let state = State::new();
        state.add(&Record::new(1));
        let theirs = state.path().join("theirs");
        std::fs::create_dir(&theirs).unwrap();
        let mover = files::RunMover::begin(&state.runs()).unwrap();
        for id in ["../theirs", theirs.as_str(), "..", ""] {
            assert!(mover.remove_run(id).is_err(), "{id}");
        }
        assert!(theirs.exists());
    }
}
