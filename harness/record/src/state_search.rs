//! The outcomes of runs that have booted the states of one recording, by cause.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use support::text::count_of;

use crate::recording::{BootedState, FileAtRisk};
use crate::stored_run::{StoredVerdict, blames_test};
use crate::sweep::{COMMAND_CHARS_MAX, LINE_CHARS_MAX, cause_of, kind_of, one_line};

/// What no search covers.
pub const LIMITS_NOTE: &str = "only file damage is compared; the contents of database files are not checked";
/// How many lines of a verdict are taken, of each kind.
const LINES_MAX: usize = 8;

/// How a run ended that has booted a state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct TriedState {
    /// The state.
    pub state: BootedState,
    /// Why the run failed; absent if it passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The run's id.
    pub run: String,
    /// The command line that boots the state again.
    pub command: String,
}

impl TriedState {
    /// `None` if the run has booted no state, or has no result for its test.
    #[must_use]
    pub fn of(verdict: &StoredVerdict, command: &str) -> Option<Self> {
        let state = verdict.state.as_ref().filter(|_| verdict.passed || blames_test(verdict.blame))?;
        let line = |text: &String| one_line(text, LINE_CHARS_MAX);
        let state = BootedState {
            recording: line(&state.recording),
            place: line(&state.place),
            not_examined: state.not_examined.iter().take(LINES_MAX).map(line).collect(),
            file: state.file.clone().map(|file| FileAtRisk { path: line(&file.path), ..file }),
            lines: state.lines.iter().take(LINES_MAX).map(line).collect(),
            ..*state
        };
        Some(Self {
            state,
            cause: (!verdict.passed).then(|| line(&cause_of(verdict))),
            run: line(&verdict.run),
            command: one_line(command, COMMAND_CHARS_MAX),
        })
    }
}

/// The states of one recording that have failed in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FailingStates {
    /// Why they failed.
    pub cause: String,
    /// The damaged file on which they failed, and when it is at risk. Absent if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<FileAtRisk>,
    /// The lines that were logged around that time, or else around the cut of the first state.
    pub lines: Vec<String>,
    /// Their numbers.
    pub states: Vec<u32>,
    /// The ids of their runs.
    pub runs: Vec<String>,
    /// The command line that boots the first of them again.
    pub command: String,
}

impl FailingStates {
    /// `states 2, 5: ca.crt is empty since …`.
    #[must_use]
    pub fn title(&self) -> String {
        let noun = if self.states.len() == 1 { "state" } else { "states" };
        let numbers: Vec<String> = self.states.iter().map(ToString::to_string).collect();
        format!("{noun} {}: {}", numbers.join(", "), self.cause)
    }
}

/// What has come of trying the states of a recording.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct StateSearch {
    /// The id of the recording.
    pub recording: String,
    /// What was recorded, such as `step 2`.
    pub place: String,
    /// How many states were found.
    pub found: u32,
    /// How many of them have a result.
    pub tried: u32,
    /// How many have none.
    pub left_out: u32,
    /// The parts of the disks whose files could not be compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_examined: Vec<String>,
    /// The states that failed, by cause.
    pub failures: Vec<FailingStates>,
    /// The ids of all runs.
    pub runs: Vec<String>,
}

impl StateSearch {
    /// Groups runs by recording and cause. Their order makes no difference.
    #[must_use]
    pub fn group<'a>(runs: impl IntoIterator<Item = &'a TriedState>) -> Vec<Self> {
        let mut runs: Vec<&TriedState> = runs.into_iter().collect();
        runs.sort_by_key(|one| (&one.state.recording, one.state.number, &one.run));
        runs.chunk_by(|one, next| one.state.recording == next.state.recording).map(Self::of).collect()
    }

    /// `runs` is sorted, and not empty.
    fn of(runs: &[&TriedState]) -> Self {
        let mut by_cause: BTreeMap<String, FailingStates> = BTreeMap::new();
        for one in runs {
            let Some(cause) = &one.cause else { continue };
            let alike = by_cause.entry(kind_of(cause)).or_insert_with(|| FailingStates {
                cause: cause.clone(),
                file: one.state.file.clone(),
                lines: one.state.lines.clone(),
                states: Vec::new(),
                runs: Vec::new(),
                command: one.command.clone(),
            });
            alike.states.push(one.state.number);
            alike.states.dedup();
            alike.runs.push(one.run.clone());
        }
        let mut failures: Vec<FailingStates> = by_cause.into_values().collect();
        failures.sort_by_key(|alike| alike.states.first().copied());

        let BootedState { recording, place, found, not_examined, .. } = runs[0].state.clone();
        let numbers: BTreeSet<u32> = runs.iter().map(|one| one.state.number).collect();
        let tried = u32::try_from(numbers.len()).unwrap_or(u32::MAX);
        let runs = runs.iter().map(|one| one.run.clone()).collect();
        Self { recording, place, found, tried, left_out: found.saturating_sub(tried), not_examined, failures, runs }
    }

    /// `a power cut in step 2: 9 states found, 6 tried, 3 left out`.
    #[must_use]
    pub fn title(&self) -> String {
        let Self { place, found, tried, left_out, .. } = self;
        format!("a power cut in {place}: {} found, {tried} tried, {left_out} left out", count_of(*found, "state"))
    }

    /// What the search does not cover.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let unread = |what: &String| format!("states were spread evenly over the flushes for {what}");
        self.not_examined.iter().map(unread).chain([LIMITS_NOTE.to_owned()])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn tried(number: u32, empty_file: Option<&str>) -> Option<TriedState> {
        let message = empty_file.map(|file| format!("{file} is empty since the power cut of step 2"));
        let document = json!({
            "run": format!("r{number}"), "passed": message.is_none(),
            "failure": message.map(|message| json!({ "chain": [message] })),
            "state": { "recording": "ab", "place": "step 2", "number": number, "found": 9 },
        });
        TriedState::of(&serde_json::from_value(document).unwrap(), &format!("boot {number}"))
    }

    #[test]
    fn states_are_grouped_by_their_damaged_file() {
        let runs = [tried(7, Some("a.key")), tried(9, None), tried(2, Some("z.crt")), tried(5, Some("a.key"))];

        let searches = StateSearch::group(runs.iter().flatten());

        assert_eq!(searches.len(), 1);
        assert_eq!(searches[0].title(), "a power cut in step 2: 9 states found, 4 tried, 5 left out");
        let titles: Vec<String> = searches[0].failures.iter().map(FailingStates::title).collect();
        assert_eq!(
            titles,
            [
                "state 2: z.crt is empty since the power cut of step 2",
                "states 5, 7: a.key is empty since the power cut of step 2"
            ]
        );
        assert_eq!(searches[0].failures[1].command, "boot 5");
    }
}
