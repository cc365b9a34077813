//! Which of a run's faults have come, and which have tested something.

use std::collections::BTreeMap;

/// How far a fault has got, in the best of its rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// The work that it is to meet has begun.
    Awaited,
    Missed,
    /// It was applied, and has not been judged yet.
    Applied,
    Tested,
}

/// The faults so far, by name.
#[derive(Debug, Default)]
pub(crate) struct FaultTally {
    progress: BTreeMap<String, Progress>,
    /// Why faults were missed in their latest such round, until [`FaultTally::take_missed`].
    misses: BTreeMap<String, String>,
}

impl FaultTally {
    /// Returns whether the fault has come before.
    pub(crate) fn expect(&mut self, name: String) -> bool {
        *self.progress.entry(name).or_insert(Progress::Awaited) > Progress::Awaited
    }

    pub(crate) fn note_applied(&mut self, name: String) {
        let progress = self.progress.entry(name).or_insert(Progress::Applied);
        *progress = Progress::Applied.max(*progress);
    }

    pub(crate) fn note_result(&mut self, name: String, has_tested: bool) {
        if let Some(progress @ Progress::Applied) = self.progress.get_mut(&name) {
            *progress = if has_tested { Progress::Tested } else { Progress::Missed };
        }
    }

    pub(crate) fn note_missed(&mut self, name: String, why: String) {
        self.note_result(name.clone(), false);
        self.misses.insert(name, why);
    }

    /// A fault that was missed in all its rounds, and why. Call this when no further round can come.
    pub(crate) fn take_missed(&mut self) -> Option<(String, String)> {
        let mut misses = std::mem::take(&mut self.misses).into_iter();
        misses.find(|(name, _)| self.progress.get(name) == Some(&Progress::Missed))
    }

    /// Whether the work of a fault has begun, and the fault has not come.
    pub(crate) fn is_awaiting(&self) -> bool {
        self.progress.values().any(|progress| *progress == Progress::Awaited)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.progress.is_empty()
    }

    /// Whether a fault has tested nothing in any of its rounds.
    pub(crate) fn has_missed(&self) -> bool {
        self.progress.values().any(|progress| *progress == Progress::Missed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_counts_with_the_best_of_its_rounds() {
        let mut tally = FaultTally::default();
        let mut round = |has_tested| {
            let came_before = tally.expect("a".to_owned());
            tally.note_applied("a".to_owned());
            tally.note_result("a".to_owned(), has_tested);
            (came_before, tally.has_missed())
        };
        assert_eq!([round(false), round(true), round(false)], [(false, true), (true, false), (true, false)]);
    }

    #[test]
    fn a_fault_is_reported_once_if_it_was_missed_in_all_its_rounds() {
        let mut tally = FaultTally::default();
        for name in ["a", "b"].map(str::to_owned) {
            tally.note_applied(name.clone());
            tally.note_missed(name, "late".to_owned());
        }
        tally.note_applied("a".to_owned());
        tally.note_result("a".to_owned(), true);

        assert_eq!(tally.take_missed(), Some(("b".to_owned(), "late".to_owned())));
        assert_eq!(tally.take_missed(), None);
    }

    #[test]
    fn each_fault_is_awaited_until_it_has_come() {
        let mut tally = FaultTally::default();
        tally.note_applied("a".to_owned());
        tally.expect("b".to_owned());
        assert!(tally.is_awaiting());
        tally.note_applied("b".to_owned());
        assert!(!tally.is_awaiting());
    }
}
