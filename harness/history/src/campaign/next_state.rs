//! Decides which state of a recording to try next. Booting a state is expensive, so the likeliest failures come first.

use std::collections::BTreeSet;

use record::recording::{FileAtRisk, Recording, StateChoice};

use super::attempt::{AttemptResult, End};

/// The states of a recording, and which of them have been handed out.
#[derive(Debug)]
pub struct StateQueue {
    /// For each state, the keys of its damaged files.
    damaged: Vec<BTreeSet<String>>,
    started: BTreeSet<usize>,
}

impl StateQueue {
    #[must_use]
    pub fn new(recording: &Recording) -> Self {
        let keys_of = |(number, _)| recording.damaged_in(number).map(FileAtRisk::key).collect();
        Self { damaged: (1..).zip(&recording.states).map(keys_of).collect(), started: BTreeSet::new() }
    }

    /// Returns the number of the next state, or `None` once all have been handed out. In this order, it prefers one
    ///
    /// 1. without a file on which a state has failed, since that would hide its other files;
    /// 2. with the most damaged files that no state so far has had, or only one that has failed on another file;
    /// 3. with the most damaged files that only failed states have had;
    /// 4. with any damaged file;
    /// 5. that is later.
    pub fn next(&mut self, results: &[AttemptResult]) -> Option<u32> {
        let mut failed = BTreeSet::new();
        let mut explained = BTreeSet::new();
        let mut causes = BTreeSet::new();
        for result in results {
            let Some(one) = result.counted_try().filter(|one| one.end == End::Failed) else { continue };
            let Some(StateChoice::Boot { number, .. }) = result.unit.state else { continue };
            failed.insert(number as usize - 1);
            if let Some(file) = one.state.as_ref().and_then(|tried| tried.state.file.as_ref()) {
                explained.insert(number as usize - 1);
                causes.insert(file.key());
            }
        }

        let files_without = |states: &BTreeSet<usize>| -> BTreeSet<&String> {
            self.started.difference(states).flat_map(|at| &self.damaged[*at]).collect()
        };
        let tried = files_without(&explained);
        let cleared = files_without(&failed);
        let rank = |at: &usize| {
            let files = &self.damaged[*at];
            let not_in = |known: &BTreeSet<&String>| files.iter().filter(|file| !known.contains(file)).count();
            (files.is_disjoint(&causes), not_in(&tried), not_in(&cleared), !files.is_empty(), *at)
        };

        let next = (0..self.damaged.len()).filter(|at| !self.started.contains(at)).max_by_key(rank)?;
        self.started.insert(next);
        u32::try_from(next + 1).ok()
    }
}

#[cfg(test)]
mod tests {
    use record::recording::{BootedState, Damage, DiskState};
    use record::state_search::TriedState;

    use super::*;
    use crate::campaign::{PlannedAttempt, Try};

    fn file(path: &str, states: [u32; 2]) -> FileAtRisk {
        let path = path.to_owned();
        FileAtRisk { path, damage: Damage::Empty, size_bytes: 0, is_program: false, from_ms: 0, to_ms: 0, states }
    }

    const FILES: [(&str, [u32; 2]); 5] = [("a", [2, 3]), ("b", [3, 3]), ("c", [3, 4]), ("d", [5, 6]), ("e", [6, 6])];

    /// The order in which seven states are tried, if those with the file `fatal` fail on it.
    fn order(files: &[(&str, [u32; 2])], fatal: &str) -> Vec<u32> {
        let recording = Recording {
            states: vec![DiskState { at_ms: 0, log_bytes: Vec::new() }; 7],
            files: files.iter().map(|(path, states)| file(path, *states)).collect(),
            ..Recording::default()
        };
        let mut queue = StateQueue::new(&recording);
        let mut results = Vec::new();
        let mut order = Vec::new();
        while let Some(number) = queue.next(&results) {
            let file = recording.damaged_in(number).find(|file| file.path == fatal).cloned();
            let end = if file.is_some() { End::Failed } else { End::Passed };
            let tried = TriedState { state: BootedState { file, ..BootedState::default() }, ..TriedState::default() };
            let state = Some(StateChoice::Boot { recording: String::new(), number });
            let one = Try { state: Some(Box::new(tried)), ..Try::new(end, String::new(), 1) };
            results
                .push(AttemptResult { unit: PlannedAttempt { state, ..PlannedAttempt::default() }, tries: vec![one] });
            order.push(number);
        }
        order
    }

    #[test]
    fn the_states_that_cover_all_files_come_first_and_unharmed_ones_last() {
        assert_eq!(order(&FILES, "none"), [3, 6, 5, 4, 2, 7, 1]);
    }

    #[test]
    fn after_a_failure_the_files_that_it_has_hidden_are_tried_without_its_cause() {
        assert_eq!(order(&FILES, "a"), [3, 6, 4, 5, 7, 1, 2]);
    }

    #[test]
    fn hidden_files_count_as_much_as_those_of_no_state_so_far() {
        let files = [("db", [1, 1]), ("token", [2, 3]), ("pause", [3, 4]), ("dns", [3, 4])];
        assert_eq!(order(&files, "token")[..3], [3, 4, 1]);
    }
}
