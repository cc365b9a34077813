//! What the neighbours of tried states show: where a failure begins and ends, and what has not been tried.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use support::text::{count_of, human_ms};

use super::TriedState;
use crate::recording::{BootedState, FileAtRisk, RepeatedState, StateChoice};

/// One run for each state that was tried, by its number.
pub(super) type Outcomes<'a> = BTreeMap<u32, &'a TriedState>;

/// States that have failed in the same way, with no other outcome between them. Times are those of hardware.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FailureWindow {
    /// The numbers of the first and the last of them.
    pub states: [u32; 2],
    /// When the first begins.
    pub from_ms: u64,
    /// When the last ends. Absent if it is the recording's last state, which stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_ms: Option<u64>,
    /// What has changed on the disk where it opens. Absent if the state before it was not tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened_by: Option<Vec<String>>,
    /// The same where it closes, and for the state after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed_by: Option<Vec<String>>,
}

impl FailureWindow {
    fn is_known(&self) -> bool {
        self.opened_by.is_some() && self.closed_by.is_some()
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let from = human_ms(self.from_ms);
        let at_least = if self.is_known() { "" } else { "at least " };
        let times = match self.to_ms {
            Some(to_ms) => {
                let open = human_ms(to_ms.saturating_sub(self.from_ms));
                format!("the window is open for {at_least}{open}, from {from} to {}", human_ms(to_ms))
            }
            None => format!("the window is open {at_least}from {from} on"),
        };

        let edge = |verb: &str, changes: &Option<Vec<String>>| {
            let changes = changes.as_ref().filter(|changes| !changes.is_empty())?;
            Some(format!("  it {verb} with: {}", changes.join("; ")))
        };
        [Some(times), edge("opens", &self.opened_by), edge("closes", &self.closed_by)].into_iter().flatten().collect()
    }
}

/// The outcomes of states beside a failed run that were not booted, because a state with equal files was. Only those
/// that have ended otherwise are returned, since only they mark an edge.
pub(super) fn repeated_neighbours(runs: &[&TriedState], all_runs: &[&TriedState]) -> Vec<TriedState> {
    let outcome = |failed: &TriedState, RepeatedState { number, same_as, changes }: RepeatedState| {
        let StateChoice::Boot { recording, number: original } = &same_as else { return None };
        let booted = all_runs.iter().find(|one| (&one.state.recording, &one.state.number) == (recording, original))?;
        let [own, other] = [failed, booted].map(TriedState::kind);
        let state = BootedState { number, changes, ..BootedState::default() };
        (own != other).then(|| TriedState {
            state,
            cause: booted.cause.clone(),
            damage: booted.damage.clone(),
            ..TriedState::default()
        })
    };
    let mut outcomes = Vec::new();
    for failed in runs.iter().filter(|one| one.cause.is_some()) {
        outcomes.extend(failed.state.repeated_neighbours.iter().filter_map(|one| outcome(failed, one.clone())));
    }
    outcomes
}

/// Splits the sorted numbers of states that have failed in the same way.
pub(super) fn windows(failed: &[u32], outcomes: &Outcomes<'_>) -> Vec<FailureWindow> {
    let has_none_between = |one: &u32, next: &u32| outcomes.range(one..next).count() == 1;
    let window = |numbers: &[u32]| {
        let first = &outcomes.get(numbers.first()?)?.state;
        let last = &outcomes.get(numbers.last()?)?.state;
        let is_open_known = first.number <= 1 || outcomes.contains_key(&(first.number - 1));
        let stays = last.number >= last.found;
        let next = outcomes.get(&last.number.saturating_add(1));
        Some(FailureWindow {
            states: [first.number, last.number],
            from_ms: first.at_ms,
            to_ms: Some(last.span?.until_ms).filter(|_| !stays),
            opened_by: is_open_known.then(|| first.changes.clone()),
            closed_by: if stays { Some(Vec::new()) } else { next.map(|next| next.state.changes.clone()) },
        })
    };
    failed.chunk_by(has_none_between).filter_map(window).collect()
}

/// The only file that is damaged exactly while a failure lasts, if the states on both sides of that have passed, and
/// nothing else changes where it ends. `first` is the first state with the failure.
pub(super) fn sole_suspect<'a>(
    first: &'a BootedState,
    windows: &[FailureWindow],
    outcomes: &Outcomes<'_>,
) -> Option<&'a FileAtRisk> {
    let [window] = windows else { return None };
    let [from, to] = window.states;
    let has_passed = |number: u32| outcomes.get(&number).is_some_and(|one| one.cause.is_none());
    // Those whose damage begins in this state are listed first.
    let has_all_new = first.more_damaged == 0 || first.damaged.iter().any(|file| file.states[0] < from);
    if !has_passed(from.checked_sub(1)?) || !has_passed(to.checked_add(1)?) || !has_all_new {
        return None;
    }
    let [closing_change] = &window.closed_by.as_ref()?[..] else { return None };
    let mut suspects = first.damaged.iter().filter(|file| file.states == window.states);
    let suspect = suspects.next().filter(|_| suspects.next().is_none())?;
    closing_change.starts_with(&format!("{} ", suspect.path)).then_some(suspect)
}

/// Neighbouring states of which none was tried. Times are those of hardware.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct UntriedStretch {
    /// The numbers of the first and the last of them.
    pub states: [u32; 2],
    /// When the first begins.
    pub from_ms: u64,
    /// When the last ends.
    pub to_ms: u64,
}

impl UntriedStretch {
    fn length(&self) -> (u64, u32) {
        (self.to_ms.saturating_sub(self.from_ms), self.states[1].saturating_sub(self.states[0]).saturating_add(1))
    }

    pub(super) fn describe(&self) -> String {
        let (ms, states) = self.length();
        let (from, to) = (human_ms(self.from_ms), human_ms(self.to_ms));
        let states = count_of(states, "state");
        format!("the longest stretch without a tried state is {}, from {from} to {to}, and has {states}", human_ms(ms))
    }
}

pub(super) fn longest_untried(outcomes: &Outcomes<'_>) -> Option<UntriedStretch> {
    let mut stretches = Vec::new();
    let (mut first, mut from_ms) = (1, 0);
    let mut end = (0, 0);
    for TriedState { state, .. } in outcomes.values() {
        let span = state.span?;
        stretches.push(UntriedStretch { states: [first, state.number.saturating_sub(1)], from_ms, to_ms: state.at_ms });
        (first, from_ms) = (state.number.saturating_add(1), span.until_ms);
        end = (state.found, span.last_ms);
    }
    let (last, to_ms) = end;
    stretches.push(UntriedStretch { states: [first, last], from_ms, to_ms });
    stretches.into_iter().filter(|stretch| stretch.states[0] <= stretch.states[1]).max_by_key(UntriedStretch::length)
}
