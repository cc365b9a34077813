//! Sweeps: runs whose fault comes at different moments of a range, and their outcomes by moment and cause.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use support::text::human_ms;

use crate::stored_run::{StoredVerdict, blames_test, failed_at_its_end, known_failure, part_name, stored_damage};

/// The position of the end of a range, in parts per million.
pub const END_PPM: u32 = 1_000_000;
const PPM_PER_PERCENT: f64 = 10_000.0;
/// The caveat that is shown with the commands that repeat windows.
pub const TIMING_NOTE: &str = "timing can vary, so the same moment may end differently in another run";
pub(crate) const LINE_CHARS_MAX: usize = 500;
pub(crate) const COMMAND_CHARS_MAX: usize = 4000;

/// Divides a range into one equal part per attempt, and returns the middle of the part of attempt `number`, from 1.
#[must_use]
pub fn position_of(number: u32, attempts: u32) -> u32 {
    let halves = (2 * u64::from(number)).saturating_sub(1);
    let ppm = halves * u64::from(END_PPM) / (2 * u64::from(attempts.max(1)));
    u32::try_from(ppm).unwrap_or(END_PPM)
}

/// Parses a position such as `37.5%` into parts per million.
#[must_use]
pub fn parse_position(text: &str) -> Option<u32> {
    let percent: f64 = text.strip_suffix('%')?.parse().ok()?;
    let ppm = (percent * PPM_PER_PERCENT).round();
    (0.0..=100.0).contains(&percent).then_some(ppm as u32)
}

/// Formats a position for [`parse_position`], without loss.
#[must_use]
pub fn format_position(ppm: u32) -> String {
    format!("{}%", f64::from(ppm) / PPM_PER_PERCENT)
}

/// How a run ended after a fault at one moment of a range.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct Sample {
    /// What injected the fault, such as `step 2`.
    pub place: String,
    /// The range from which the moment was chosen.
    pub range_ms: [u64; 2],
    /// When the fault came.
    pub after_ms: u64,
    /// Whether the range and the time are those of the fault's duration, since its moment is fixed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_duration: bool,
    /// Why the run failed; absent if it passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What the power cut has done to a file, if that is the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// Whether the run's fault has tested nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
    /// The run's id.
    pub run: String,
    /// The command line that repeats the run.
    pub command: String,
}

impl Sample {
    /// Takes the run's last moment from a range. `None` if no such fault came, or if the run has no result for its test.
    #[must_use]
    pub fn of(verdict: &StoredVerdict, command: &str) -> Option<Self> {
        let has_failed = !verdict.passed && !verdict.is_missed();
        if has_failed && (!blames_test(verdict.blame) || verdict.conclusive == Some(false)) {
            return None;
        }

        let from_range = || verdict.moments.iter().filter(|moment| moment.range_ms.or(moment.for_range_ms).is_some());
        // A pass says nothing about the moment of a round that was missed.
        let moment = from_range().rfind(|moment| has_failed || !moment.missed);
        let moment = moment.or_else(|| from_range().next_back())?;
        let is_duration = moment.range_ms.is_none();
        Some(Self {
            place: one_line(&moment.place, LINE_CHARS_MAX),
            range_ms: moment.range_ms.or(moment.for_range_ms)?,
            after_ms: if is_duration { moment.for_ms? } else { moment.after_ms },
            is_duration,
            cause: has_failed.then(|| one_line(&cause_of(verdict), LINE_CHARS_MAX)),
            damage: damage_of(verdict).filter(|_| has_failed),
            missed: verdict.is_missed(),
            run: one_line(&verdict.run, LINE_CHARS_MAX),
            command: one_line(command, COMMAND_CHARS_MAX),
        })
    }

    /// What the power cut has done to a file, if that is the cause.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        stored_damage(self.damage.as_deref(), self.cause.as_ref())
    }

    /// Equal for runs with the same outcome.
    fn kind(&self) -> (bool, Option<String>) {
        (self.missed, self.cause.as_deref().map(|cause| kind_of(cause, self.damage())))
    }
}

pub(crate) fn damage_of(verdict: &StoredVerdict) -> Option<String> {
    Some(one_line(verdict.failure.as_ref()?.damage()?, LINE_CHARS_MAX))
}

/// Why a run failed: the damaged file, else the step, else the failure mode, else the error.
pub(crate) fn cause_of(verdict: &StoredVerdict) -> String {
    let Some(failure) = &verdict.failure else {
        return failed_at_its_end(&verdict.leftovers, verdict.failure_expected).unwrap_or_default();
    };
    if let Some(damage) = failure.chain.first().filter(|_| failure.damage().is_some()) {
        return damage.clone();
    }

    let first_lines: Vec<&str> = failure.chain.iter().filter_map(|part| part.lines().next()).collect();
    let message = first_lines.join(": ");
    let found = &verdict.found;
    match (failure.step.as_deref(), found.mode()) {
        (Some(step), _) => format!("{}: {message}", part_name("", Some(step))),
        (None, Some(mode)) => known_failure(mode, &found.name, found.node.as_deref()),
        (None, None) => message,
    }
}

pub(crate) fn one_line(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns a key that is equal for similar failures: their damage, whichever cut has done it, or else their message.
#[must_use]
pub fn kind_of(message: &str, damage: Option<&str>) -> String {
    damage.map_or_else(|| without_numbers(message), str::to_owned)
}

/// Replaces all numbers, hexadecimal ones included, by `#`, so that `after 12.3 s` and `after 40.1 s` are the same.
fn without_numbers(message: &str) -> String {
    let masked = |word: &str| {
        let is_number = word.contains(|c: char| c.is_ascii_digit())
            && word.chars().all(|c| c.is_ascii_hexdigit() || ".:,-x%s".contains(c));
        if is_number { "#".to_owned() } else { word.replace(|c: char| c.is_ascii_digit(), "#") }
    };
    message.split_whitespace().map(masked).collect::<Vec<_>>().join(" ")
}

/// The outcomes over the range of one fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Sweep {
    /// What injected the fault, such as `step 2`.
    pub place: String,
    /// The range from which the moments were chosen.
    pub range_ms: [u64; 2],
    /// Whether the range is that of the fault's duration, and not of its moment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_duration: bool,
    /// The outcomes, earliest first.
    pub windows: Vec<Window>,
}

impl Sweep {
    /// Groups the samples of one test by fault, moment and cause. Their order makes no difference.
    #[must_use]
    pub fn group<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Vec<Self> {
        let mut samples: Vec<&Sample> = samples.into_iter().collect();
        let range_of = |one: &Sample| (one.place.clone(), one.range_ms, one.is_duration);
        samples.sort_by_cached_key(|one| (range_of(one), one.after_ms, one.kind(), one.run.clone()));

        let by_fault = samples.chunk_by(|one, next| range_of(one) == range_of(next));
        by_fault.map(Self::of).collect()
    }

    /// `samples` is sorted, and not empty.
    fn of(samples: &[&Sample]) -> Self {
        let passes = samples.iter().filter(|one| one.cause.is_none() && !one.missed);
        let passed_ms: BTreeSet<u64> = passes.map(|one| one.after_ms).collect();
        let window = |alike: &[&Sample]| {
            let also_passed = alike.iter().any(|one| one.cause.is_some() && passed_ms.contains(&one.after_ms));
            Window { also_passed, ..Window::of(alike) }
        };
        let windows = samples.chunk_by(|one, next| one.kind() == next.kind()).map(window).collect();
        let first = samples[0];
        Self { place: first.place.clone(), range_ms: first.range_ms, is_duration: first.is_duration, windows }
    }

    /// `the fault of step 2, after 0.00 s to 20.0 s`.
    #[must_use]
    pub fn title(&self) -> String {
        let [from_ms, to_ms] = self.range_ms;
        let option = if self.is_duration { "for" } else { "after" };
        format!("the fault of {}, {option} {}", self.place, period(from_ms, to_ms))
    }
}

/// Adjacent moments with the same outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Window {
    /// The first moment that was tried.
    pub from_ms: u64,
    /// The last moment that was tried.
    pub to_ms: u64,
    /// Why the runs failed; absent if they passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What the power cut has done to a file, if that is the cause. Any other may have nothing to do with the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// Whether the fault has tested nothing in these runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
    /// Whether the runs failed, but another run passed at one of their moments.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub also_passed: bool,
    /// The ids of the runs, by moment.
    pub runs: Vec<String>,
    /// The command line that repeats the run in the middle, where a change of timing matters least.
    pub command: String,
}

impl Window {
    /// `samples` is sorted, and not empty.
    fn of(samples: &[&Sample]) -> Self {
        let middle = samples[samples.len() / 2];
        Self {
            from_ms: samples[0].after_ms,
            to_ms: samples[samples.len() - 1].after_ms,
            cause: middle.cause.clone(),
            damage: middle.damage().map(str::to_owned),
            missed: middle.missed,
            also_passed: false,
            runs: samples.iter().map(|one| one.run.clone()).collect(),
            command: middle.command.clone(),
        }
    }

    /// `2.50 s to 7.50 s: 2 runs failed: a.key is empty …`.
    #[must_use]
    pub fn describe(&self) -> String {
        let period = period(self.from_ms, self.to_ms);
        let runs = support::text::count_of(self.runs.len(), "run");
        match &self.cause {
            Some(cause) if self.also_passed => {
                format!("{period}: {runs} failed, although the same moment also passed: {cause}")
            }
            Some(cause) => format!("{period}: {runs} failed: {cause}"),
            None if self.missed => format!("{period}: {runs} missed: the fault tested nothing"),
            None => format!("{period}: {runs} passed"),
        }
    }
}

fn period(from_ms: u64, to_ms: u64) -> String {
    if from_ms == to_ms { human_ms(from_ms) } else { format!("{} to {}", human_ms(from_ms), human_ms(to_ms)) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::exit::Blame;

    fn ended(after_ms: u64, empty_file: Option<&str>) -> StoredVerdict {
        let message = empty_file.map(|file| format!("{file} is empty since the power cut of step 2"));
        let document = json!({
            "run": "r", "passed": message.is_none(), "verdict": { "id": "ONE-MODE" },
            "failure": message.as_ref().map(|message| json!({ "chain": [message] })),
            "moments": [{ "place": "step 2", "after_ms": after_ms, "range_ms": [0, 9000] }, { "place": "step 3" }],
        });
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn positions_are_even_and_survive_formatting() {
        assert_eq!([1, 2, 3, 4].map(|n| format_position(position_of(n, 4))), ["12.5%", "37.5%", "62.5%", "87.5%"]);
        for ppm in [0, 1, 166_666, 999_999, END_PPM] {
            assert_eq!(parse_position(&format_position(ppm)), Some(ppm));
        }
        for invalid in ["37.5", "3s", "%", "-1%", "100.1%", "NaN%"] {
            assert_eq!(parse_position(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn windows_are_split_by_outcome_and_by_file() {
        let files = [None, Some("1.db"), Some("1.db"), Some("1.db"), Some("2.db"), None];
        let sample = |(second, file): (u64, Option<&str>)| Sample::of(&ended(second * 1000, file), &second.to_string());
        let samples: Vec<Sample> = (1..).zip(files).filter_map(sample).collect();

        let sweeps = Sweep::group(samples.iter().rev());

        assert_eq!(sweeps.len(), 1);
        assert_eq!(sweeps[0].title(), "the fault of step 2, after 0.00 s to 9.00 s");
        let lines: Vec<String> = sweeps[0].windows.iter().map(Window::describe).collect();
        assert_eq!(
            lines,
            [
                "1.00 s: 1 run passed",
                "2.00 s to 4.00 s: 3 runs failed: 1.db is empty since the power cut of step 2",
                "5.00 s: 1 run failed: 2.db is empty since the power cut of step 2",
                "6.00 s: 1 run passed"
            ]
        );
        assert_eq!(sweeps[0].windows[1].command, "3");
    }

    #[test]
    fn the_same_damage_is_one_cause_whichever_cut_has_done_it() {
        let stored = |failure| {
            let verdict = StoredVerdict { failure: serde_json::from_value(failure).unwrap(), ..ended(1, Some("")) };
            Sample::of(&verdict, "").unwrap().kind()
        };
        let kind = stored(json!({ "chain": ["step 2 has emptied 1.db"], "damage": "1.db is empty" }));
        assert_eq!(kind, stored(json!({ "chain": ["1.db is empty since the power cut of the first start"] })));
        assert_ne!(kind, stored(json!({ "chain": ["step 2 has emptied 2.db"], "damage": "2.db is empty" })));

        let in_an_old_index = json!({ "cause": "1.db is empty since the power cut of step 4" });
        assert_eq!(kind, serde_json::from_value::<Sample>(in_an_old_index).unwrap().kind());
    }

    #[test]
    fn failures_of_the_environment_or_before_the_fault_are_in_no_window() {
        for blame in [Blame::Environment, Blame::Harness, Blame::Interrupted] {
            let stored = StoredVerdict { blame: Some(blame), ..ended(1, Some("a")) };
            assert_eq!(Sample::of(&stored, ""), None);
        }

        let early = StoredVerdict { moments: Vec::new(), ..ended(1, Some("a")) };
        assert_eq!(Sample::of(&early, ""), None);

        let before_a_later_fault = StoredVerdict { conclusive: Some(false), ..ended(1, Some("a")) };
        assert_eq!(Sample::of(&before_a_later_fault, ""), None);
    }

    #[test]
    fn a_window_says_that_its_moment_was_missed_or_has_also_passed() {
        let missed = StoredVerdict { conclusive: Some(false), ..ended(2000, None) };
        let runs = [ended(1000, None), ended(1000, Some("a")), missed];
        let samples: Vec<Sample> = runs.iter().filter_map(|run| Sample::of(run, "")).collect();

        let lines: Vec<String> = Sweep::group(&samples)[0].windows.iter().map(Window::describe).collect();

        assert_eq!(
            lines,
            [
                "1.00 s: 1 run passed",
                "1.00 s: 1 run failed, although the same moment also passed: a is empty since the power cut of step 2",
                "2.00 s: 1 run missed: the fault tested nothing"
            ]
        );
    }
}
