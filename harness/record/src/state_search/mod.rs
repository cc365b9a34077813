//! The outcomes of runs that have booted recorded states, by recording and cause.

mod edges;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use support::text::count_of;

pub use self::edges::{FailureWindow, UntriedStretch};
use self::edges::{Outcomes, longest_untried, repeated_neighbours, sole_suspect, windows};
use crate::recording::{BootedState, FileAtRisk, Recording, RepeatedState, WriteOrder};
use crate::stored_run::{StoredVerdict, blames_test, stored_damage};
use crate::sweep::{COMMAND_CHARS_MAX, LINE_CHARS_MAX, cause_of, damage_of, kind_of, one_line};

/// What the searches of version 1.5 did not cover.
const CHOSEN_STATES_NOTE: &str = "only file damage is compared; the contents of database files are not checked";
/// How many lines of a verdict are taken, of each kind.
const LINES_MAX: usize = 8;
const DAMAGED_MAX: usize = 20;
/// How many damaged files are shown for a failure.
const DAMAGED_SHOWN_MAX: usize = 5;

/// How a run ended that has booted a state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct TriedState {
    /// The state.
    pub state: BootedState,
    /// Why the run failed; absent if it passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What the power cut has done to a file, if that is the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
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
        let lines = |all: &[String]| all.iter().take(LINES_MAX).map(line).collect();
        let file = |file: &FileAtRisk| FileAtRisk { path: line(&file.path), ..*file };
        let repeated = |one: &RepeatedState| RepeatedState { changes: lines(&one.changes), ..one.clone() };
        let state = BootedState {
            recording: line(&state.recording),
            place: line(&state.place),
            not_examined: lines(&state.not_examined),
            omissions: lines(&state.omissions),
            changes: lines(&state.changes),
            lost_write: state.lost_write.as_ref().map(line),
            repeated_neighbours: state.repeated_neighbours.iter().take(2).map(repeated).collect(),
            damaged: state.damaged.iter().take(DAMAGED_MAX).map(file).collect(),
            more_damaged: state.more_damaged.saturating_add(state.damaged.len().saturating_sub(DAMAGED_MAX)),
            file: state.file.as_ref().map(file),
            lines: lines(&state.lines),
            ..*state
        };
        Some(Self {
            state,
            cause: (!verdict.passed).then(|| line(&cause_of(verdict))),
            damage: damage_of(verdict).filter(|_| !verdict.passed),
            run: line(&verdict.run),
            command: one_line(command, COMMAND_CHARS_MAX),
        })
    }

    /// What the power cut has done to a file, if that is the cause.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        stored_damage(self.damage.as_deref(), self.cause.as_ref())
    }

    /// Equal for runs that have failed in the same way; `None` if it has passed.
    #[must_use]
    pub fn kind(&self) -> Option<String> {
        Some(kind_of(self.cause.as_ref()?, self.damage()))
    }
}

/// The states of one recording that have failed in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FailingStates {
    /// Why they failed.
    pub cause: String,
    /// What the power cut has done to a file, if that is the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// The damaged file on which they failed, and when it is at risk. Absent if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<FileAtRisk>,
    /// Whether no error names that file, but the failure comes and goes with its damage, and with that of no other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub file_is_inferred: bool,
    /// The damaged files of the first of the states, whether or not they matter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<FileAtRisk>,
    /// How many more it has.
    #[serde(default)]
    pub more_damaged: usize,
    /// The parts of the operation in which a cut has this effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<FailureWindow>,
    /// The write that the first of the states lacks, if they all need a disk that loses its cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_write: Option<String>,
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
    /// `alike` is sorted, and not empty.
    fn of(cause: &str, alike: &[&TriedState], outcomes: &Outcomes<'_>) -> Self {
        let first = alike[0];
        let mut states: Vec<u32> = alike.iter().map(|one| one.state.number).collect();
        states.dedup();
        let without_lost_write = &states[..states.partition_point(|number| *number <= first.state.found)];
        let windows = windows(without_lost_write, outcomes);
        let inferred = sole_suspect(&first.state, &windows, outcomes).filter(|_| first.state.file.is_none());
        Self {
            cause: cause.to_owned(),
            damage: first.damage().map(str::to_owned),
            file: first.state.file.as_ref().or(inferred).cloned(),
            file_is_inferred: inferred.is_some(),
            damaged: first.state.damaged.clone(),
            more_damaged: first.state.more_damaged,
            windows,
            lost_write: first.state.lost_write.clone(),
            lines: first.state.lines.clone(),
            states,
            runs: alike.iter().map(|one| one.run.clone()).collect(),
            command: first.command.clone(),
        }
    }

    /// `states 2, 5 to 9: ca.crt is empty since …`.
    #[must_use]
    pub fn title(&self) -> String {
        let noun = if self.states.len() == 1 { "state" } else { "states" };
        let describe = |adjacent: &[u32]| match adjacent {
            [first, _, .., last] => format!("{first} to {last}"),
            few => few.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        };
        let numbers: Vec<String> =
            self.states.chunk_by(|one, next| next.checked_sub(*one) == Some(1)).map(describe).collect();
        format!("{noun} {}: {}", numbers.join(", "), self.cause)
    }

    /// What is known of the cause, the windows and the damage, in lines.
    #[must_use]
    pub fn details(&self) -> Vec<String> {
        let mut details = Vec::new();
        if let Some((write, first)) = self.lost_write.as_ref().zip(self.states.first()) {
            details.push(format!("this needs a disk that loses its cache: state {first} lacks {write}"));
        }
        if let Some(file) = &self.file {
            let evidence = if self.file_is_inferred { ", and the failure comes and goes with that" } else { "" };
            details.push(format!("{}{evidence}", file.describe()));
        }
        details.extend(self.windows.iter().flat_map(FailureWindow::describe));

        let others: Vec<&FileAtRisk> = self.damaged.iter().filter(|file| Some(*file) != self.file.as_ref()).collect();
        let mut shown: Vec<String> =
            others.iter().take(DAMAGED_SHOWN_MAX).map(|file| file.damage.of(&file.path)).collect();
        let more = (others.len() - shown.len()).saturating_add(self.more_damaged);
        if more > 0 {
            shown.push(format!("{more} more"));
        }
        if let Some(first) = self.states.first().filter(|_| !shown.is_empty()) {
            let title = if self.file.is_some() { "also damaged" } else { "damaged" };
            details.push(format!("{title} in state {first}: {}", shown.join("; ")));
        }
        details
    }
}

/// What has come of trying the states of a recording.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct StateSearch {
    /// The id of the recording.
    pub recording: String,
    /// What was recorded, such as `step 2`.
    pub place: String,
    /// The order in which its writes have reached the disks. Absent in runs before version 2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<WriteOrder>,
    /// How many states were found, without those that have the files of an earlier one.
    pub found: u32,
    /// How many of them have a result.
    pub tried: u32,
    /// How many have none.
    pub left_out: u32,
    /// The parts of the disks whose files could not be compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_examined: Vec<String>,
    /// What a power cut can leave that no state has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<String>,
    /// Whether `found` counts all states. Version 1.5 found only those with damaged files, and a few others.
    #[serde(default)]
    pub has_all_states: bool,
    /// The longest part of the operation without a tried state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub longest_untried: Option<UntriedStretch>,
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
        runs.sort_by_key(|one| (one.state.order, &one.state.recording, one.state.number, &one.run));
        let of_one_recording = runs.chunk_by(|one, next| one.state.recording == next.state.recording);
        of_one_recording.map(|own| Self::of(&own[0].state, own, &runs)).collect()
    }

    /// A recording of which no state has been tried.
    #[must_use]
    pub fn untried(recording: &Recording) -> Self {
        Self::of(&recording.booted(1, None), &[], &[])
    }

    /// `runs` are the sorted runs of the recording that `any_state` belongs to, and `all_runs` those of all recordings.
    fn of(any_state: &BootedState, runs: &[&TriedState], all_runs: &[&TriedState]) -> Self {
        let BootedState { recording, place, order, found, new_states, not_examined, omissions, span, .. } =
            any_state.clone();
        let mut outcomes = Outcomes::new();
        let mut by_cause: BTreeMap<String, (&str, Vec<&TriedState>)> = BTreeMap::new();
        for one in runs {
            if let Some((cause, kind)) = one.cause.as_ref().zip(one.kind()) {
                by_cause.entry(kind).or_insert((cause, Vec::new())).1.push(one);
                // A state that was booted several times counts as failed if any of its runs has.
                outcomes.insert(one.state.number, one);
            }
            outcomes.entry(one.state.number).or_insert(one);
        }
        let tried = u32::try_from(outcomes.len()).unwrap_or(u32::MAX);

        // States with a lost write have no neighbours.
        outcomes.retain(|number, _| *number <= found);
        let found = new_states.unwrap_or(found);
        let longest_untried = longest_untried(&outcomes).filter(|_| tried < found);

        let neighbours = repeated_neighbours(runs, all_runs);
        for neighbour in &neighbours {
            outcomes.entry(neighbour.state.number).or_insert(neighbour);
        }
        let mut failures: Vec<FailingStates> =
            by_cause.values().map(|(cause, alike)| FailingStates::of(cause, alike, &outcomes)).collect();
        failures.sort_by_key(|alike| alike.states.first().copied());

        Self {
            recording,
            place,
            order,
            found,
            tried,
            left_out: found.saturating_sub(tried),
            not_examined,
            omissions,
            has_all_states: span.is_some(),
            longest_untried,
            failures,
            runs: runs.iter().map(|one| one.run.clone()).collect(),
        }
    }

    /// `a power cut in step 2 (names first): 9 states found, 6 tried, 3 left out`.
    #[must_use]
    pub fn title(&self) -> String {
        let Self { place, found, tried, left_out, .. } = self;
        let order = self.order.map_or_else(String::new, |order| format!(" ({order})"));
        let noun = if self.order > Some(WriteOrder::NamesFirst) { "new state" } else { "state" };
        format!("a power cut in {place}{order}: {} found, {tried} tried, {left_out} left out", count_of(*found, noun))
    }

    /// What the search does not cover.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let not_examined = self.not_examined.iter();
        if !self.has_all_states {
            let spread = not_examined.map(|what| format!("states were spread evenly over the flushes for {what}"));
            return spread.chain([CHOSEN_STATES_NOTE.to_owned()]).collect();
        }
        let unnamed = not_examined.map(|what| format!("each write is a state, and no file can be named, for {what}"));
        let untried = self.longest_untried.iter().map(UntriedStretch::describe);
        untried.chain(unnamed).chain(self.omissions.iter().cloned()).collect()
    }
}
