//! Finds the commits at which a test's failure rate changed.

use crate::Point;
use jiff::Timestamp;
use serde::Serialize;
use support::stats::{Change, Tally, changes};

use crate::trends::cause::FailureFilter;
use crate::trends::number_format;
use crate::trends::runs::image_of;

/// A run as a point in time, with its commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Place {
    pub at: Timestamp,
    /// Its commit, if known.
    pub commit: Option<String>,
}

impl Place {
    fn of(run: &Point) -> Self {
        Self { at: run.started, commit: run.commit.as_deref().map(str::to_owned) }
    }

    fn describe(&self) -> String {
        let commit = self.commit.as_ref().map_or_else(|| "a run".to_owned(), |commit| number_format::commit(commit));
        format!("{commit} ({})", number_format::day(self.at))
    }
}

/// A change of a failure rate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RateChange {
    /// The most likely first run with the new rate.
    pub likely: Place,
    /// The last run that confidently had the old rate.
    pub after: Place,
    /// The first run that confidently has the new rate. The change is between `after` and this with 99 % confidence.
    pub until: Place,
    /// Whether the runs before and after it had different guest images, which may be the reason.
    pub new_image: bool,
    /// The runs between the previous change and this one.
    pub before: Tally,
    /// The runs since the change, up to the next one.
    pub now: Tally,
}

impl RateChange {
    /// Finds the latest change in chronologically ordered runs.
    pub(crate) fn find(runs: &[&Point], filter: FailureFilter<'_>) -> Option<Self> {
        Self::all(runs, filter).pop()
    }

    /// Finds every change, the earliest first.
    pub(crate) fn all(runs: &[&Point], filter: FailureFilter<'_>) -> Vec<Self> {
        let answer = |run: &Point| run.failure.as_ref().map_or(Some(false), |failure| filter.classify(failure));
        let (judged, failed): (Vec<&Point>, Vec<bool>) =
            runs.iter().filter_map(|run| Some((*run, answer(run)?))).unzip();
        let place = |at: usize| judged.get(at).map(|run| Place::of(run));
        let one = |change: Change| {
            let after = change.first.checked_sub(1)?;
            let image = |at: usize| judged.get(at).and_then(|run| image_of(run));
            Some(Self {
                likely: place(change.at)?,
                after: place(after)?,
                until: place(change.last)?,
                new_image: image(after).zip(image(change.last)).is_some_and(|(before, now)| before != now),
                before: change.before,
                now: change.after,
            })
        };
        changes(&failed).into_iter().filter_map(one).collect()
    }

    /// Whether `after`, `likely` and `until` have the same commit, so that the code cannot be the cause.
    #[must_use]
    pub fn is_on_one_commit(&self) -> bool {
        let commit = &self.likely.commit;
        commit.is_some() && self.after.commit == *commit && self.until.commit == *commit
    }

    /// Describes the change. `is_code` is false for environment failures, for which times are given instead of commits.
    pub(crate) fn describe(&self, is_code: bool) -> String {
        let image = if self.new_image { ", with a different guest image" } else { "" };
        let rates = format!(
            "{} runs failed before, {} since{image}",
            number_format::of(self.before),
            number_format::of(self.now)
        );
        let (from, to) = (number_format::minute(self.after.at), number_format::minute(self.until.at));
        if !is_code {
            return format!(
                "since {}: {rates}; the change happened between {from} and {to}",
                number_format::minute(self.likely.at)
            );
        }
        let (likely, after, until) = (self.likely.describe(), self.after.describe(), self.until.describe());
        if self.is_on_one_commit() {
            return format!("at {likely}: {rates}; the change happened between {from} and {to}, without a new commit");
        }
        format!("since {likely}: {rates}; the change happened after {after} and no later than {until}")
    }
}
