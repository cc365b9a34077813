//! Decides which state of a search's recordings to try next. Booting a state is expensive, so the likeliest failures come
//! first.
//!
//! No state is dropped: these rules only order them. States are counted from 0 here, through one recording after another.
//! Each recording begins with the same state, so that no window reaches from one into the next.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;

use record::recording::{Change, Recording, StateChoice, key_of};

use super::attempt::{AttemptResult, End};
use super::raw_writes;

/// The states of some recordings, and which of them have been handed out.
#[derive(Debug, Default)]
pub struct StateQueue {
    /// For each state, the one that is booted for it: itself, or an earlier one with equal files.
    booted_as: Vec<StateChoice>,
    /// The reverse: all states that a booted one stands for.
    stands_for: HashMap<StateChoice, Vec<usize>>,
    /// For each damaged file, the states that have it so. Files whose paths differ only in random parts count as one.
    damaged: BTreeMap<String, Vec<Range<usize>>>,
    /// For each state, a digest of its set of damaged files; 0 if it has none.
    damage_sets: Vec<u64>,
    /// For each state, the changes of names that lead to it. Those of the same kind in one folder have the same digest.
    name_changes: Vec<Vec<u64>>,
    /// The states at which raw writes move to another partition, each with a digest of the kind of that move.
    moves: Vec<(usize, u64)>,
    /// The states in the middle of a large slot, which come after all others.
    put_off: HashSet<usize>,
    started: BTreeSet<usize>,
    /// The remaining states with a lost write, by how many before them lose as much of a write to the same file.
    with_lost_write: BTreeMap<(usize, usize), StateChoice>,
    lost_writes: HashMap<(String, bool), usize>,
    /// How many more states may be handed out.
    runs_left: usize,
}

/// How a state has failed.
#[derive(Debug, Clone, PartialEq)]
struct Failed {
    cause: String,
    /// The key of the damaged file that its error names.
    file: Option<String>,
}

/// The states that have a result; `None` for those that have passed.
type Outcomes = BTreeMap<usize, Option<Failed>>;

/// `None` if the attempt has no result.
fn outcome(result: &AttemptResult) -> Option<Option<Failed>> {
    let one = result.counted_try()?;
    let tried = one.state.as_deref();
    Some((one.end == End::Failed).then(|| Failed {
        cause: tried.and_then(|tried| tried.kind()).unwrap_or_default(),
        file: tried.and_then(|tried| tried.state.file.as_ref()).map(|file| file.key()),
    }))
}

fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Sorts ranges, and joins those that overlap or touch.
fn merged(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    ranges
}

/// For each of `states` states, the sum of the weights of the ranges that include it. Sums wrap around.
fn sums<'a>(states: usize, ranges: impl Iterator<Item = (&'a Range<usize>, u64)>) -> Vec<u64> {
    let mut steps = vec![0_u64; states + 1];
    for (range, weight) in ranges {
        steps[range.start] = steps[range.start].wrapping_add(weight);
        steps[range.end] = steps[range.end].wrapping_sub(weight);
    }
    let mut sum = 0_u64;
    let add = |step: &u64| {
        sum = sum.wrapping_add(*step);
        sum
    };
    steps[..states].iter().map(add).collect()
}

impl StateQueue {
    /// A queue that hands out at most `runs` states.
    #[must_use]
    pub fn new(runs: usize) -> Self {
        Self { runs_left: runs, ..Self::default() }
    }

    /// Adds the states of another recording.
    pub fn add(&mut self, recording: &Recording) {
        let offset = self.booted_as.len();
        let states = recording.states.len();
        for file in &recording.files {
            let [first, last] = file.states.map(|number| (number as usize).min(states));
            let range = offset + first.saturating_sub(1).min(last)..offset + last;
            self.damaged.entry(file.key()).or_default().push(range);
        }
        self.damaged.values_mut().for_each(|ranges| *ranges = merged(std::mem::take(ranges)));
        let weighted =
            self.damaged.iter().flat_map(|(key, ranges)| ranges.iter().map(move |range| (range, digest(key))));
        self.damage_sets = sums(offset + states, weighted);

        let moves = raw_writes::moves(&recording.states).into_iter();
        self.moves.extend(moves.map(|one| (offset + one.at, digest((one.side, one.partitions)))));
        self.put_off.extend(raw_writes::put_off(&recording.states).into_iter().map(|at| offset + at));

        let kind_of = |change: &Change| digest((key_of(change.folder()), change.kind.rank()));
        for (state, number) in recording.all_states().zip(1..) {
            let own = StateChoice::Boot { recording: recording.id.clone(), number };
            match &state.lost_write {
                Some(_) if state.same_as.is_some() => {}
                Some(write) => {
                    let earlier = self.lost_writes.entry((key_of(&write.target), write.kept_bytes == 0)).or_default();
                    self.with_lost_write.insert((*earlier, self.with_lost_write.len()), own);
                    *earlier += 1;
                }
                None => {
                    let name_changes = state.changes.iter().filter(|change| change.kind.changes_name());
                    self.name_changes.push(name_changes.map(kind_of).collect());
                    self.push(state.same_as.clone().unwrap_or(own));
                }
            }
        }
    }

    fn push(&mut self, booted_as: StateChoice) {
        let at = self.booted_as.len();
        let equal = self.stands_for.entry(booted_as.clone()).or_default();
        if equal.first().is_some_and(|first| self.started.contains(first)) {
            self.started.insert(at);
        }
        equal.push(at);
        self.booted_as.push(booted_as);
    }

    /// The states that an attempt stands for.
    fn states_of(&self, result: &AttemptResult) -> &[usize] {
        result.unit.state.as_ref().and_then(|state| self.stands_for.get(state)).map_or(&[], Vec::as_slice)
    }

    fn outcomes(&self, results: &[AttemptResult]) -> Outcomes {
        let mut outcomes = Outcomes::new();
        for (result, outcome) in results.iter().filter_map(|result| Some((result, outcome(result)?))) {
            outcomes.extend(self.states_of(result).iter().map(|at| (*at, outcome.clone())));
        }
        outcomes
    }

    /// Returns the next state with a lost write, once all other states have been handed out or put off.
    pub fn next_with_lost_write(&mut self) -> Option<StateChoice> {
        let is_due = (0..self.booted_as.len()).all(|at| self.started.contains(&at) || self.put_off.contains(&at));
        self.runs_left = self.runs_left.checked_sub(1).filter(|_| is_due)?;
        self.with_lost_write.pop_first().map(|(_, state)| state)
    }

    /// Returns the next state without a lost write. Returns `None` once these states or the runs are used up, and while
    /// the remaining runs are kept for the edges of failures, which depend on states that are still running.
    pub fn next(&mut self, results: &[AttemptResult]) -> Option<StateChoice> {
        let runs_left = self.runs_left.checked_sub(1)?;
        let outcomes = self.outcomes(results);
        // A file on which a state has failed would hide whatever else is wrong.
        let fatal: HashSet<&String> = outcomes.values().flatten().filter_map(|failed| failed.file.as_ref()).collect();
        let fatal_files = self.count_damaged(|key, _| fatal.contains(key));
        let untried = (0..fatal_files.len()).filter(|at| !self.started.contains(at));
        let (open, doomed): (Vec<usize>, Vec<usize>) = untried.partition(|at| fatal_files[*at] == 0);

        let has_failure = outcomes.values().any(Option::is_some);
        let urgent = self
            .at_new_move()
            .filter(|_| !has_failure)
            .or_else(|| self.with_most_new_damage(&open, &outcomes))
            .or_else(|| self.at_edge_of_failure(&outcomes));
        let covers_all = self.runs_left >= open.len() + doomed.len();
        if urgent.is_none() && !covers_all && runs_left < self.runs_kept_for_edges(results, &outcomes) {
            return None;
        }

        let is_due = |at: &&usize| !self.put_off.contains(at);
        let next = urgent
            .or_else(|| self.at_new_move())
            .or_else(|| self.first_with_new_name_change(&open))
            .or_else(|| self.last_with_new_damage_set(&open))
            .or_else(|| self.farthest(open.iter().filter(|at| !self.name_changes[**at].is_empty())))
            .or_else(|| self.farthest(open.iter().filter(is_due)))
            .or_else(|| self.farthest(doomed.iter().filter(is_due)))
            .or_else(|| self.farthest(open.iter().chain(&doomed)).filter(|_| self.with_lost_write.is_empty()))?;
        let state = self.booted_as[next].clone();
        self.started.extend(&self.stands_for[&state]);
        self.runs_left = runs_left;
        Some(state)
    }

    /// How many runs it can take to find the edges of failures that wait for a running state. A state that fails often
    /// takes much longer than one that passes, so the other labs would use up the runs in the meantime.
    fn runs_kept_for_edges(&self, results: &[AttemptResult], outcomes: &Outcomes) -> usize {
        let ended: HashSet<&usize> = results.iter().flat_map(|result| self.states_of(result)).collect();
        let runs_for = |gap: Range<usize>| {
            let started = self.started.range(gap.clone());
            if started.clone().all(|at| ended.contains(at)) {
                return 0;
            }
            let untried = gap.len() - started.count();
            // The window is doubled, and then the gap is halved.
            let steps = untried.checked_ilog2().map_or(0, |log| 2 * (log as usize + 1));
            steps.min(untried)
        };

        let mut runs = 0;
        let mut gap_start = 0;
        let mut previous = &None;
        for (&at, outcome) in outcomes {
            if outcome != previous {
                runs += runs_for(gap_start..at);
            }
            gap_start = at + 1;
            previous = outcome;
        }
        if previous.is_some() {
            runs += runs_for(gap_start..self.damage_sets.len());
        }
        runs
    }

    /// For each state, how many of the selected files are damaged in it.
    fn count_damaged(&self, is_selected: impl Fn(&String, &[Range<usize>]) -> bool) -> Vec<u64> {
        let selected = self.damaged.iter().filter(|(key, ranges)| is_selected(key, ranges));
        sums(self.damage_sets.len(), selected.flat_map(|(_, ranges)| ranges).map(|range| (range, 1)))
    }

    /// A state at a move of the writes from one partition to another, on a side on which no state so far has been.
    fn at_new_move(&self) -> Option<usize> {
        let started = self.moves.iter().filter(|(at, _)| self.started.contains(at));
        let seen: HashSet<u64> = started.map(|(_, kind)| *kind).collect();
        self.moves.iter().find(|(_, kind)| !seen.contains(kind)).map(|(at, _)| *at)
    }

    /// The state with the most damaged files that no state so far has had, or only one that has failed on another file.
    fn with_most_new_damage(&self, open: &[usize], outcomes: &Outcomes) -> Option<usize> {
        let is_explained = |at: &usize| matches!(outcomes.get(at), Some(Some(Failed { file: Some(_), .. })));
        let is_covered = |range: &Range<usize>| self.started.range(range.clone()).any(|at| !is_explained(at));
        let new = self.count_damaged(|_, ranges| !ranges.iter().any(is_covered));
        open.iter().copied().filter(|at| new[*at] > 0).max_by_key(|at| new[*at])
    }

    /// A state between a failure and the nearest state that has ended otherwise.
    fn at_edge_of_failure(&self, outcomes: &Outcomes) -> Option<usize> {
        let known: Vec<(&usize, &Option<Failed>)> = outcomes.iter().collect();
        known.chunk_by(|(_, one), (_, next)| one == next).find_map(|alike| {
            let (&first, Some(failed)) = alike[0] else { return None };
            let last = *alike[alike.len() - 1].0;
            let before = self.started.range(..first).next_back();
            let after = self.started.range(last + 1..).next();
            // The result of a neighbour that is still running decides where to go on.
            let has_result = |neighbour: Option<&usize>| neighbour.is_none_or(|at| outcomes.contains_key(at));
            let earlier = before.map_or(0, |at| at + 1)..first;
            let later = last + 1..after.copied().unwrap_or(self.damage_sets.len());

            // The failure probably lasts as long as the damage that it names, or until the writes move to another
            // partition. Otherwise, the window is doubled.
            let ranges = failed.file.iter().filter_map(|key| self.damaged.get(key)).flatten();
            let damage = ranges.into_iter().find(|range| range.contains(&first) && range.contains(&last));
            let step = |gap: &Range<usize>| (last - first + 1).min(gap.len().div_ceil(2));
            let mut guesses_before = damage.map_or(Vec::new(), |range| vec![range.start, range.start.wrapping_sub(1)]);
            guesses_before.extend(self.moves.iter().map(|(at, _)| at));
            guesses_before.push(first - step(&earlier));
            let mut guesses_after = damage.map_or(Vec::new(), |range| vec![range.end - 1, range.end]);
            guesses_after.extend(self.moves.iter().map(|(at, _)| at));
            guesses_after.push(last + step(&later));

            let before = guesses_before.into_iter().find(|at| has_result(before) && earlier.contains(at));
            before.or_else(|| guesses_after.into_iter().find(|at| has_result(after) && later.contains(at)))
        })
    }

    /// The earliest state that follows a change of names which no state so far has followed in that folder.
    fn first_with_new_name_change(&self, open: &[usize]) -> Option<usize> {
        let seen: HashSet<&u64> = self.started.iter().flat_map(|at| &self.name_changes[*at]).collect();
        open.iter().copied().find(|at| self.name_changes[*at].iter().any(|change| !seen.contains(change)))
    }

    /// The latest state with a set of damaged files that no state so far has had.
    fn last_with_new_damage_set(&self, open: &[usize]) -> Option<usize> {
        let seen: HashSet<u64> = self.started.iter().map(|at| self.damage_sets[*at]).chain([0]).collect();
        open.iter().copied().rfind(|at| !seen.contains(&self.damage_sets[*at]))
    }

    /// Of these states, the one that is farthest from all that have been handed out.
    fn farthest<'a>(&self, states: impl Iterator<Item = &'a usize>) -> Option<usize> {
        states.copied().max_by_key(|at| {
            let neighbours = [self.started.range(..at).next_back(), self.started.range(at..).next()];
            neighbours.into_iter().flatten().map(|other| other.abs_diff(*at)).min()
        })
    }
}

#[cfg(test)]
mod tests {
    use record::recording::{ChangeKind, Damage, DiskState, FileAtRisk, LostWrite};
    use record::state_search::TriedState;

    use super::*;
    use crate::campaign::{PlannedAttempt, Try};

    const FILES: [(&str, [u32; 2]); 5] = [("a", [2, 3]), ("b", [3, 3]), ("c", [3, 4]), ("d", [5, 6]), ("e", [6, 6])];

    fn recording(states: usize, files: &[(&str, [u32; 2])]) -> Recording {
        let file = |&(path, states): &(&str, [u32; 2])| {
            let path = path.to_owned();
            FileAtRisk { path, damage: Damage::Empty, size_bytes: 0, is_program: false, from_ms: 0, to_ms: 0, states }
        };
        let files = files.iter().map(file).collect();
        Recording { states: vec![DiskState::default(); states], files, ..Recording::default() }
    }

    /// The states with the file `fatal` fail on it, and those in `window` fail on nothing.
    fn result(recording: &Recording, fatal: &str, window: &Range<u32>, number: u32) -> AttemptResult {
        let tried = TriedState { state: recording.booted(number, Some(fatal)), ..TriedState::default() };
        let end = if tried.state.file.is_some() || window.contains(&number) { End::Failed } else { End::Passed };
        let state = Some(StateChoice::Boot { recording: String::new(), number });
        let one = Try { state: Some(Box::new(tried)), ..Try::new(end, String::new(), 1) };
        AttemptResult { unit: PlannedAttempt { state, ..PlannedAttempt::default() }, tries: vec![one] }
    }

    fn queue_of(recording: &Recording, runs: usize) -> StateQueue {
        let mut queue = StateQueue::new(runs);
        queue.add(recording);
        queue
    }

    fn next_number(queue: &mut StateQueue, results: &[AttemptResult]) -> Option<u32> {
        let StateChoice::Boot { number, .. } = queue.next(results)? else { return None };
        Some(number)
    }

    /// The states that one lab tries.
    fn order(recording: &Recording, fatal: &str, window: Range<u32>, runs: usize) -> Vec<u32> {
        let mut queue = queue_of(recording, runs);
        let mut results = Vec::new();
        let mut order = Vec::new();
        while let Some(number) = next_number(&mut queue, &results) {
            results.push(result(recording, fatal, &window, number));
            order.push(number);
        }
        order
    }

    /// The states that two labs try, if those in `window` fail and take a hundred times as long as the others.
    fn order_with_slow_failures(recording: &Recording, window: &Range<u32>, runs: usize) -> Vec<u32> {
        let mut queue = queue_of(recording, runs);
        let mut results = Vec::new();
        let mut order = Vec::new();
        let mut running_until = BTreeSet::new();
        let mut now = 0;
        loop {
            while running_until.len() < 2
                && let Some(number) = next_number(&mut queue, &results)
            {
                let time = if window.contains(&number) { 100 } else { 1 };
                running_until.insert((now + time, number));
                order.push(number);
            }
            let Some((end, number)) = running_until.pop_first() else { return order };
            now = end;
            results.push(result(recording, "none", window, number));
        }
    }

    /// A recording in which a file is created in each of these states, each in another folder.
    fn with_new_files(states: usize, numbers: Range<usize>) -> Recording {
        let mut recording = recording(states, &[]);
        for (number, folder) in numbers.zip('a'..) {
            let change = Change { path: format!("/{folder}/file"), kind: ChangeKind::Created };
            recording.states[number - 1].changes.push(change);
        }
        recording
    }

    #[test]
    fn the_states_that_cover_all_files_come_first_and_unharmed_ones_last() {
        assert_eq!(order(&recording(7, &FILES), "none", 0..0, 100), [3, 6, 5, 4, 2, 7, 1]);
    }

    #[test]
    fn after_a_failure_the_files_that_it_has_hidden_are_tried_without_its_cause() {
        assert_eq!(order(&recording(7, &FILES), "a", 0..0, 100), [3, 6, 4, 2, 1, 5, 7]);
    }

    #[test]
    fn hidden_files_count_as_much_as_those_of_no_state_so_far() {
        let files = [("db", [1, 1]), ("token", [2, 3]), ("pause", [3, 4]), ("dns", [3, 4])];
        assert_eq!(order(&recording(7, &files), "token", 0..0, 3), [3, 4, 1]);
    }

    #[test]
    fn a_new_kind_of_change_in_a_folder_comes_before_its_repeats_and_before_writes() {
        let mut recording = recording(101, &[]);
        let renamed = ChangeKind::Renamed { from: "/db/wal.tmp".to_owned() };
        for (number, path, kind) in [
            (10, "/db/name", ChangeKind::Created),
            (11, "/db/wal.tmp", ChangeKind::Created),
            (12, "/db/wal", renamed),
            (13, "/db/wal", ChangeKind::Written { sizes_bytes: [0, 1] }),
            (20, "/pods/x12345/hosts", ChangeKind::Created),
            (40, "/pods/x67890/hosts", ChangeKind::Created),
        ] {
            recording.states[number - 1].changes.push(Change { path: path.to_owned(), kind });
        }
        assert_eq!(order(&recording, "none", 0..0, 7), [10, 12, 20, 40, 11, 101, 71]);
    }

    /// An update that writes these partitions in turn, each in this many sequential writes.
    fn update(partitions: &[(&str, usize)]) -> Recording {
        let mut recording = recording(1, &[]);
        for (partition, writes) in partitions {
            let change = Change { path: (*partition).to_owned(), kind: ChangeKind::Raw { is_sequential: true } };
            recording.states.extend(vec![DiskState { changes: vec![change], ..DiskState::default() }; *writes]);
        }
        recording
    }

    #[test]
    fn the_states_where_writes_move_to_another_partition_come_first() {
        let late_slot = update(&[("environment", 5), ("slot", 1000)]);
        assert_eq!(order(&late_slot, "none", 0..0, 6), [6, 1006, 7, 5, 1005, 2]);
    }

    /// As SWUpdate writes it: to mount a FAT partition and to unmount it are a write each.
    #[test]
    fn mounts_of_small_partitions_do_not_delay_the_window_of_an_early_switch() {
        let mounts = [("efi", 2), ("config-0", 2), ("config-1", 2), ("config-0", 2), ("config-1", 2)];
        let early_switch = update(&[&mounts[..], &[("config-0", 6), ("slot", 1000)]].concat());
        let order = order(&early_switch, "none", 15..1017, 10);
        assert_eq!(order[0], 17);
        assert!([14, 15, 1016, 1017].iter().all(|edge| order.contains(edge)), "{order:?}");
    }

    #[test]
    fn a_large_slot_leaves_runs_for_small_partitions_and_lost_writes() {
        let mut recording = update(&[("slot", 1000), ("environment", 10)]);
        let lost_write = Some(Box::new(LostWrite::default()));
        recording.cache_states.push(DiskState { lost_write, ..DiskState::default() });
        let mut queue = queue_of(&recording, 2000);
        let all = std::iter::from_fn(|| queue.next(&[]).or_else(|| queue.next_with_lost_write()));
        let order: Vec<String> = all.map(|state| state.to_string()).collect();

        assert!((1002..=1012).all(|number| order[..25].contains(&format!(":{number}"))), "{:?}", &order[..25]);
        assert_eq!(order.len(), 1012, "no state is dropped");
    }

    #[test]
    fn the_edges_of_a_failure_are_found_in_a_few_boots() {
        let has_edges = |order: &[u32]| [999, 1000, 1299, 1300].iter().all(|edge| order.contains(edge));

        let named = order(&recording(2500, &[("key", [1000, 1299])]), "key", 0..0, 4);
        assert!(has_edges(&named), "{named:?}");
        let unnamed = order(&recording(2500, &[]), "none", 1000..1300, 30);
        assert!(has_edges(&unnamed), "{unnamed:?}");
    }

    #[test]
    fn states_that_pass_quickly_do_not_use_up_the_runs_for_the_edges_of_a_slow_failure() {
        for (states, window, runs) in [(21, 4..13, 16), (2500, 4..300, 40)] {
            let order = order_with_slow_failures(&with_new_files(states, 2..6), &window, runs);
            let edges = [window.start - 1, window.start, window.end - 1, window.end];
            assert!(edges.iter().all(|edge| order.contains(edge)), "{window:?}: {order:?}");
            assert_eq!(order.len(), runs, "{order:?}");
        }
    }

    #[test]
    fn no_run_is_kept_for_a_state_that_has_ended_without_a_result() {
        let recording = with_new_files(100, 2..3);
        let mut queue = queue_of(&recording, 3);
        let mut results = vec![result(&recording, "none", &(2..50), next_number(&mut queue, &[]).unwrap())];
        let mut neighbour = result(&recording, "none", &(0..0), next_number(&mut queue, &results).unwrap());
        neighbour.tries[0].end = End::SetAside;
        results.push(neighbour);

        assert!(next_number(&mut queue, &results).is_some());
        assert_eq!(next_number(&mut queue, &results), None);
    }

    #[test]
    fn every_state_is_handed_out_once_even_if_none_has_a_result() {
        let mut queue = queue_of(&recording(7, &FILES), 100);
        let mut all: Vec<u32> = std::iter::from_fn(|| next_number(&mut queue, &[])).collect();
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(1..=7));
    }

    #[test]
    fn equal_states_of_several_recordings_are_booted_once_and_lost_writes_come_last() {
        let with_digests = |id: &str, digests: &[u64], lost: &[(&str, u64)]| {
            let state = |digest: &u64| DiskState { digest: Some(*digest), ..DiskState::default() };
            let cache_state = |(target, digest): &(&str, u64)| {
                let write = LostWrite { target: (*target).to_owned(), ..LostWrite::default() };
                DiskState { lost_write: Some(Box::new(write)), ..state(digest) }
            };
            let (states, cache_states) = (digests.iter().map(state).collect(), lost.iter().map(cache_state).collect());
            Recording { id: id.to_owned(), states, cache_states, ..Recording::default() }
        };
        let first = with_digests("a", &[0, 2], &[("/db", 10), ("/db", 11)]);
        let mut second = with_digests("b", &[0, 1, 2], &[("/db", 10), ("/index", 12)]);
        second.mark_repeats(std::slice::from_ref(&first));

        let mut queue = queue_of(&first, 100);
        assert_eq!(queue.next(&[]).unwrap().to_string(), "a:2");
        assert_eq!(queue.next_with_lost_write(), None);
        queue.add(&second);
        let rest = std::iter::from_fn(|| queue.next(&[]).or_else(|| queue.next_with_lost_write()));

        assert_eq!(Vec::from_iter(rest.map(|state| state.to_string())), ["b:2", "a:1", "a:3", "b:5", "a:4"]);
    }
}
