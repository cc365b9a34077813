//! Decides which state of a recording to try next. Booting a state is expensive, so the likeliest failures come first.
//!
//! No state is dropped: these rules only order them. States are counted from 0 here.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;

use record::recording::{Change, Recording, StateChoice, key_of};
use record::sweep::kind_of;

use super::attempt::{AttemptResult, End};

/// The states of a recording, and which of them have been handed out.
#[derive(Debug)]
pub struct StateQueue {
    /// For each damaged file, the states that have it so. Files whose paths differ only in random parts count as one.
    damaged: BTreeMap<String, Vec<Range<usize>>>,
    /// For each state, a number for its set of damaged files; `None` if it has none.
    damage_sets: Vec<Option<usize>>,
    /// For each state, the changes of names that lead to it. Those of the same kind in one folder have the same number.
    name_changes: Vec<Vec<usize>>,
    started: BTreeSet<usize>,
}

/// How a state has failed.
#[derive(Debug, PartialEq)]
struct Failed {
    cause: String,
    /// The key of the damaged file that its error names.
    file: Option<String>,
}

/// The states that have a result; `None` for those that have passed.
type Outcomes = BTreeMap<usize, Option<Failed>>;

fn outcomes(results: &[AttemptResult]) -> Outcomes {
    let outcome = |result: &AttemptResult| {
        let Some(StateChoice::Boot { number, .. }) = result.unit.state else { return None };
        let one = result.counted_try()?;
        let tried = one.state.as_deref();
        let failed = (one.end == End::Failed).then(|| Failed {
            cause: tried.and_then(|tried| tried.cause.as_deref()).map(kind_of).unwrap_or_default(),
            file: tried.and_then(|tried| tried.state.file.as_ref()).map(|file| file.key()),
        });
        Some((number as usize - 1, failed))
    };
    results.iter().filter_map(outcome).collect()
}

/// Gives equal values the same number.
fn number_of<T: Eq + Hash>(numbers: &mut HashMap<T, usize>, value: T) -> usize {
    let next = numbers.len();
    *numbers.entry(value).or_insert(next)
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
    #[must_use]
    pub fn new(recording: &Recording) -> Self {
        let states = recording.states.len();
        let mut damaged: BTreeMap<String, Vec<Range<usize>>> = BTreeMap::new();
        for file in &recording.files {
            let [first, last] = file.states.map(|number| (number as usize).min(states));
            damaged.entry(file.key()).or_default().push(first.saturating_sub(1).min(last)..last);
        }
        let damaged: BTreeMap<_, _> = damaged.into_iter().map(|(key, ranges)| (key, merged(ranges))).collect();

        let digest = |key: &String| BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let weighted = damaged.iter().flat_map(|(key, ranges)| ranges.iter().map(move |range| (range, digest(key))));
        let mut sets = HashMap::new();
        let set_of = |sum: u64| (sum != 0).then(|| number_of(&mut sets, sum));
        let damage_sets = sums(states, weighted).into_iter().map(set_of).collect();

        let mut kinds = HashMap::new();
        let mut kind_of = |change: &Change| number_of(&mut kinds, (key_of(change.folder()), change.kind.rank()));
        let mut name_changes = Vec::new();
        for state in &recording.states {
            name_changes
                .push(state.changes.iter().filter(|change| change.kind.changes_name()).map(&mut kind_of).collect());
        }
        Self { damaged, damage_sets, name_changes, started: BTreeSet::new() }
    }

    /// Returns the number of the next state, from 1, or `None` once all have been handed out.
    pub fn next(&mut self, results: &[AttemptResult]) -> Option<u32> {
        let outcomes = outcomes(results);
        // A file on which a state has failed would hide whatever else is wrong.
        let fatal: HashSet<&String> = outcomes.values().flatten().filter_map(|failed| failed.file.as_ref()).collect();
        let fatal_files = self.count_damaged(|key, _| fatal.contains(key));
        let untried = (0..fatal_files.len()).filter(|at| !self.started.contains(at));
        let (open, doomed): (Vec<usize>, Vec<usize>) = untried.partition(|at| fatal_files[*at] == 0);

        let next = (self.with_most_new_damage(&open, &outcomes))
            .or_else(|| self.at_edge_of_failure(&outcomes))
            .or_else(|| self.first_with_new_name_change(&open))
            .or_else(|| self.last_with_new_damage_set(&open))
            .or_else(|| self.farthest(open.iter().filter(|at| !self.name_changes[**at].is_empty())))
            .or_else(|| self.farthest(open.iter()))
            .or_else(|| self.farthest(doomed.iter()))?;
        self.started.insert(next);
        u32::try_from(next + 1).ok()
    }

    /// For each state, how many of the selected files are damaged in it.
    fn count_damaged(&self, is_selected: impl Fn(&String, &[Range<usize>]) -> bool) -> Vec<u64> {
        let selected = self.damaged.iter().filter(|(key, ranges)| is_selected(key, ranges));
        sums(self.damage_sets.len(), selected.flat_map(|(_, ranges)| ranges).map(|range| (range, 1)))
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

            // The failure probably lasts as long as the damage that it names. Otherwise, the window is doubled.
            let ranges = failed.file.iter().filter_map(|key| self.damaged.get(key)).flatten();
            let damage = ranges.into_iter().find(|range| range.contains(&first) && range.contains(&last));
            let step = |gap: &Range<usize>| (last - first + 1).min(gap.len().div_ceil(2));
            let mut guesses_before = damage.map_or(Vec::new(), |range| vec![range.start, range.start.wrapping_sub(1)]);
            guesses_before.push(first - step(&earlier));
            let mut guesses_after = damage.map_or(Vec::new(), |range| vec![range.end - 1, range.end]);
            guesses_after.push(last + step(&later));

            let before = guesses_before.into_iter().find(|at| has_result(before) && earlier.contains(at));
            before.or_else(|| guesses_after.into_iter().find(|at| has_result(after) && later.contains(at)))
        })
    }

    /// The earliest state that follows a change of names which no state so far has followed in that folder.
    fn first_with_new_name_change(&self, open: &[usize]) -> Option<usize> {
        let seen: HashSet<&usize> = self.started.iter().flat_map(|at| &self.name_changes[*at]).collect();
        open.iter().copied().find(|at| self.name_changes[*at].iter().any(|change| !seen.contains(change)))
    }

    /// The latest state with a set of damaged files that no state so far has had.
    fn last_with_new_damage_set(&self, open: &[usize]) -> Option<usize> {
        let seen: HashSet<usize> = self.started.iter().filter_map(|at| self.damage_sets[*at]).collect();
        open.iter().copied().rfind(|at| self.damage_sets[*at].is_some_and(|set| !seen.contains(&set)))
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
    use record::recording::{ChangeKind, Damage, DiskState, FileAtRisk};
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

    /// The first states that are tried. Those with the file `fatal` fail on it, and those in `window` fail on nothing.
    fn order(recording: &Recording, fatal: &str, window: Range<u32>, count: usize) -> Vec<u32> {
        let mut queue = StateQueue::new(recording);
        let mut results = Vec::new();
        let mut order = Vec::new();
        while let Some(number) = queue.next(&results).filter(|_| order.len() < count) {
            let tried = TriedState { state: recording.booted(number, Some(fatal)), ..TriedState::default() };
            let end = if tried.state.file.is_some() || window.contains(&number) { End::Failed } else { End::Passed };
            let state = Some(StateChoice::Boot { recording: String::new(), number });
            let one = Try { state: Some(Box::new(tried)), ..Try::new(end, String::new(), 1) };
            let unit = PlannedAttempt { state, ..PlannedAttempt::default() };
            results.push(AttemptResult { unit, tries: vec![one] });
            order.push(number);
        }
        order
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

    #[test]
    fn the_edges_of_a_failure_are_found_in_a_few_boots() {
        let has_edges = |order: &[u32]| [999, 1000, 1299, 1300].iter().all(|edge| order.contains(edge));

        let named = order(&recording(2500, &[("key", [1000, 1299])]), "key", 0..0, 4);
        assert!(has_edges(&named), "{named:?}");
        let unnamed = order(&recording(2500, &[]), "none", 1000..1300, 30);
        assert!(has_edges(&unnamed), "{unnamed:?}");
    }

    #[test]
    fn every_state_is_handed_out_once_even_if_none_has_a_result() {
        let mut queue = StateQueue::new(&recording(7, &FILES));
        let mut all: Vec<u32> = std::iter::from_fn(|| queue.next(&[])).collect();
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(1..=7));
    }
}
