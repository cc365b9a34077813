//! Groups runs by test and separates those in outages. The runs of a test are then grouped by k3s and guest image, and
//! each group has its own failure rates.
//!
//! An image that replaces another, for example after a harness upgrade, does not start a new group: it may have caused
//! a regression.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use crate::{FailedRun, Point, is_own_build, k3s_of};
use jiff::Timestamp;
use serde::Serialize;
use support::stats::Tally;

use crate::trends::cause::{FailureFilter, Key};
use crate::trends::outage::{Outage, find};

/// Maximum number of distinct causes per test. Each one is matched against all failures, so this bounds the work.
const CAUSES_MAX: usize = 50;
/// Characters of an image's digest that are shown.
const IMAGE_CHARS: usize = 12;

/// All runs by test, and the outages among them.
pub(crate) struct Runs<'a> {
    /// The tests by name.
    pub(crate) tests: BTreeMap<&'a str, Test<'a>>,
    pub(crate) outages: Vec<Outage>,
}

/// The number of distinct known branches among the runs.
pub(crate) fn branches(points: &[Point]) -> usize {
    points.iter().filter_map(|point| point.branch.as_deref()).collect::<HashSet<_>>().len()
}

/// The runs of a test.
#[derive(Default)]
pub(crate) struct Test<'a> {
    /// The runs that count.
    pub(crate) runs: RunSeries<'a>,
    /// The runs in outages.
    pub(crate) in_outages: RunSeries<'a>,
}

/// Runs in chronological order. Failures are also stored separately, because most runs pass and passes count the same
/// for every [`FailureFilter`].
#[derive(Default)]
pub(crate) struct RunSeries<'a> {
    pub(crate) all: Vec<&'a Point>,
    /// The failures, each with the index of its run.
    pub(crate) failed: Vec<(usize, &'a FailedRun)>,
}

impl<'a> RunSeries<'a> {
    pub(crate) fn push(&mut self, run: &'a Point) {
        self.failed.extend(run.failure.as_deref().map(|failure| (self.all.len(), failure)));
        self.all.push(run);
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = &'a FailedRun> {
        self.failed.iter().map(|(_, failure)| *failure)
    }

    /// The index of the first run that began at this time or later.
    pub(crate) fn position_of(&self, time: Timestamp) -> usize {
        self.all.partition_point(|run| run.started < time)
    }

    /// Counts the runs in `part` that count for `filter`, and the failures among them.
    pub(crate) fn tally(&self, part: Range<usize>, filter: FailureFilter<'_>) -> Tally {
        let place = |at: usize| self.failed.partition_point(|(place, _)| *place < at);
        let mut tally = Tally { runs: part.len() as u64, failures: 0 };
        for (_, failure) in &self.failed[place(part.start)..place(part.end)] {
            match filter.classify(failure) {
                Some(true) => tally.failures += 1,
                Some(false) => {}
                None => tally.runs -= 1,
            }
        }
        tally
    }
}

impl<'a> Runs<'a> {
    pub(crate) fn sort(points: &'a [Point]) -> Self {
        let (outages, in_outage) = find(points);
        let mut tests: HashMap<&str, Test<'_>> = HashMap::new();
        for (point, in_outage) in points.iter().zip(in_outage) {
            let test = tests.entry(&point.name).or_default();
            if in_outage { test.in_outages.push(point) } else { test.runs.push(point) }
        }
        Self { tests: tests.into_iter().collect(), outages }
    }
}

impl<'a> Test<'a> {
    /// The causes of its failures, including those in outages; the most frequent first, at most [`CAUSES_MAX`].
    pub(crate) fn causes(&self) -> Vec<Key<'a>> {
        let failures = self.runs.failures().chain(self.in_outages.failures());
        // The count of each cause and the index of its first occurrence, which makes the order deterministic.
        let mut seen: HashMap<Key<'a>, (Reverse<usize>, usize)> = HashMap::new();
        for (at, failure) in failures.enumerate() {
            seen.entry(Key::of(failure)).or_insert((Reverse(0), at)).0.0 += 1;
        }
        let mut causes: Vec<_> = seen.into_iter().collect();
        causes.sort_by_key(|(_, order)| *order);
        causes.into_iter().map(|(key, _)| key).take(CAUSES_MAX).collect()
    }

    /// The filters worth evaluating for the test: one per cause, plus one for all its own failures if they have several
    /// causes.
    pub(crate) fn failure_filters(&self) -> Vec<FailureFilter<'a>> {
        let causes = self.causes();
        let all = (causes.iter().filter(|key| key.is_of_test()).count() > 1).then_some(FailureFilter::OfTest);
        all.into_iter().chain(causes.into_iter().map(FailureFilter::Of)).collect()
    }
}

/// The k3s and guest image of a group of runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Inputs {
    /// Which k3s. All builds given as files count as one k3s, since a build under development changes from commit to
    /// commit.
    pub k3s: String,
    /// The guest image, if several were used side by side with the same k3s. The group includes runs with images that
    /// it replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

impl Inputs {
    /// ` with k3s v1.35.0+k3s1, image 0123456789ab`
    fn title_suffix(&self) -> String {
        let image = self.image.as_ref().map_or_else(String::new, |image| format!(", image {image}"));
        format!(" with {}{image}", self.k3s)
    }
}

/// Runs of a test that can be compared with each other: those with the same k3s and image.
pub(crate) struct ComparableRuns<'a> {
    pub(crate) name: &'a str,
    /// The k3s and image of these runs, if the test was run with several.
    pub(crate) inputs: Option<Inputs>,
    pub(crate) test: Test<'a>,
}

impl<'a> ComparableRuns<'a> {
    /// Divides the runs of each test by their k3s and image.
    pub(crate) fn all(tests: impl IntoIterator<Item = (&'a str, Test<'a>)>) -> impl Iterator<Item = Self> {
        let parts = |(name, test)| by_inputs(test).into_iter().map(move |(inputs, test)| Self { name, inputs, test });
        tests.into_iter().flat_map(parts)
    }

    /// The test's display name, including its k3s and image if it ran with several.
    pub(crate) fn title(&self) -> String {
        titled(self.name, self.inputs.as_ref())
    }
}

/// `smoke with k3s v1.35.0+k3s1`; the name alone if there are no `inputs`.
pub(crate) fn titled(name: &str, inputs: Option<&Inputs>) -> String {
    format!("{name}{}", inputs.map_or_else(String::new, Inputs::title_suffix))
}

/// Splits the runs of a test by k3s and image. If all runs have the same ones, there is a single group without
/// [`Inputs`].
fn by_inputs(test: Test<'_>) -> Vec<(Option<Inputs>, Test<'_>)> {
    let mut all: Vec<&Point> = test.runs.all.iter().chain(&test.in_outages.all).copied().collect();
    all.sort_by_key(|run| run.started);
    let mut images: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for run in all {
        images.entry(k3s_of(&run.k3s)).or_default().extend(image_of(run));
    }
    let successions: BTreeMap<String, _> =
        images.into_iter().map(|(k3s, images)| (k3s, image_successions(&images))).collect();
    if successions.len() < 2 && successions.values().all(|all| all.len() < 2) {
        return vec![(None, test)];
    }
    let mut parts: BTreeMap<Inputs, Test<'_>> = BTreeMap::new();
    for (series, is_in_outage) in [(&test.runs, false), (&test.in_outages, true)] {
        let mut last: BTreeMap<String, &str> = BTreeMap::new();
        for run in &series.all {
            let k3s = k3s_of(&run.k3s);
            let side_by_side = successions.get(&k3s).filter(|all| all.len() > 1);
            // A run that ended before it had an image is counted with the image of the run before it.
            let image = side_by_side.map(|all| {
                let image = image_of(run).or_else(|| last.get(&k3s).copied()).unwrap_or(all[0][0]);
                last.insert(k3s.clone(), image);
                let latest = all.iter().find(|images| images.contains(&image)).and_then(|images| images.last());
                latest.unwrap_or(&image).chars().take(IMAGE_CHARS).collect()
            });
            let part = parts.entry(Inputs { k3s, image }).or_default();
            if is_in_outage { part.in_outages.push(run) } else { part.runs.push(run) }
        }
    }
    parts.into_iter().map(|(inputs, part)| (Some(inputs), part)).collect()
}

/// Groups the images of chronologically ordered runs into successions, in which each image replaced the previous one.
/// Images in different successions were used side by side.
fn image_successions<'a>(of_runs: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut places: HashMap<&str, Vec<usize>> = HashMap::new();
    for (at, image) in of_runs.iter().enumerate() {
        places.entry(image).or_default().push(at);
    }
    // Use the middle half of an image's runs as its period of use, because some runners are upgraded later than others.
    let middle = |(image, at): (&'a str, Vec<usize>)| (at[at.len() / 4], at[at.len() - 1 - at.len() / 4], image);
    let mut used: Vec<_> = places.into_iter().map(middle).collect();
    used.sort_unstable();
    let mut successions: Vec<(usize, Vec<&str>)> = Vec::new();
    for (from, until, image) in used {
        match successions.iter_mut().find(|(end, _)| *end < from) {
            Some((end, images)) => {
                *end = until;
                images.push(image);
            }
            None => successions.push((until, vec![image])),
        }
    }
    successions.into_iter().map(|(_, images)| images).collect()
}

/// The image of a run; `None` for a k3s that was given as a file, as the image changes with each build.
pub(crate) fn image_of(run: &Point) -> Option<&str> {
    run.image.as_deref().filter(|_| !is_own_build(&run.k3s))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacement_image_continues_the_same_succession() {
        let images = |used: &str| -> Vec<String> {
            let runs: Vec<&str> = used.split("").filter(|image| !image.is_empty()).collect();
            image_successions(&runs).into_iter().map(|images| images.concat()).collect()
        };
        assert_eq!(images("aaaabbbbcc"), ["abc"]);
        assert_eq!(images("aaaababbbb"), ["ab"], "one runner was upgraded later");
        assert_eq!(images("abababab"), ["a", "b"]);
        assert_eq!(images("aaabbbaaabbb"), ["a", "b"], "campaigns in turn");
        assert_eq!(images("aaaaxaaaabbbbbbb"), ["ab", "x"], "somebody tried another one");
        assert_eq!(images("ababababcdcdcdcd"), ["ac", "bd"]);
        assert!(images("").is_empty());
    }
}
