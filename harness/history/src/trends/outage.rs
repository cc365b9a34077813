//! Finds outages: periods in which nearly everything failed, and the product is not to blame.
//!
//! An outage is a stretch of consecutive runs of which at least 80 % failed because of the environment or the harness.
//! It may begin and end at any time of day. The stretches are found with the algorithm of Ruzzo and Tompa, "A linear
//! time algorithm for finding all maximal scoring subsequences" (1999): none can be extended without lowering its
//! score.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use crate::Point;
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use verdict::Blame;

use crate::trends::cause::{Cause, Key, is_of_test};

/// Minimum number of failures in an outage. Fewer may be chance.
const FAILURES_MIN: usize = 5;
/// Minimum number of failing tests in an outage. A single test may just need something that its machines never had.
const TESTS_MIN: usize = 2;
/// Runs that are further apart do not belong to the same outage.
const GAP_MAX: SignedDuration = SignedDuration::from_hours(12);
/// The scores of an environment or harness failure and of any other run. The sum over a stretch is positive if at least
/// 80 % of its runs are such failures.
const FAILED: i64 = 1_000_001;
const ENDED_OTHERWISE: i64 = -4_000_000;
/// Maximum number of entries in `Outage::meanwhile`.
const NAMED_MAX: usize = 20;

/// A period in which nearly everything failed, and the product is not to blame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Outage {
    /// When the first run of it began.
    pub first: Timestamp,
    /// When the last run of it began.
    pub last: Timestamp,
    /// The machine, if all runs were on the same one.
    pub runner: Option<String>,
    /// Runs in it.
    pub runs: u64,
    /// Runs that failed because of their environment.
    pub environment: u64,
    /// Runs that failed because of the harness.
    pub harness: u64,
    /// The total duration of these failed runs.
    pub lost_ms: u64,
    /// The tests' own failures during the outage, which does not excuse them.
    pub meanwhile: Vec<OutageFailures>,
}

/// A test's own failures during an outage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OutageFailures {
    pub test: String,
    /// Why it failed.
    pub cause: Cause,
    /// How often it failed for this cause.
    pub failures: u64,
    /// The id of the first of these runs.
    pub run: String,
}

/// Finds outages in chronologically ordered runs: first across all machines, then per machine. Also returns, for each
/// run, whether it is in an outage.
pub(crate) fn find(points: &[Point]) -> (Vec<Outage>, Vec<bool>) {
    let (mut outages, mut in_outage) = (Vec::new(), vec![false; points.len()]);
    let failures = (0..points.len()).filter(|at| failed_externally(&points[*at])).count();
    if failures < FAILURES_MIN {
        return (outages, in_outage);
    }
    let all_points: Vec<usize> = (0..points.len()).collect();
    collect_outages(points, &all_points, &mut outages, &mut in_outage);
    let mut by_runner: HashMap<&str, Vec<usize>> = HashMap::new();
    for (at, point) in points.iter().enumerate().filter(|(at, _)| !in_outage[*at]) {
        if let Some(runner) = &point.runner {
            by_runner.entry(runner).or_default().push(at);
        }
    }
    for runs in by_runner.values() {
        collect_outages(points, runs, &mut outages, &mut in_outage);
    }
    outages.sort_by(|one, other| (one.first, &one.runner).cmp(&(other.first, &other.runner)));
    (outages, in_outage)
}

/// Whether a run failed, and the test is not to blame.
fn failed_externally(point: &Point) -> bool {
    point.failure.as_ref().is_some_and(|failure| !is_of_test(failure))
}

/// Finds the outages among the runs at the indices `among`, and appends them to `outages`.
fn collect_outages(points: &[Point], among: &[usize], outages: &mut Vec<Outage>, in_outage: &mut [bool]) {
    let near = |one: &usize, next: &usize| points[*next].started.duration_since(points[*one].started) <= GAP_MAX;
    for group in among.chunk_by(near) {
        let failed: Vec<bool> = group.iter().map(|at| failed_externally(&points[*at])).collect();
        for stretch in stretches(&failed) {
            let members = on_one_machine(points, &group[stretch]);
            let failed = || members.iter().map(|at| &points[*at]).filter(|point| failed_externally(point));
            let tests: BTreeSet<&str> = failed().map(|point| &*point.name).take(1000).collect();
            if failed().count() >= FAILURES_MIN && tests.len() >= TESTS_MIN {
                members.iter().for_each(|at| in_outage[*at] = true);
                outages.push(outage(&members.iter().map(|at| &points[*at]).collect::<Vec<_>>()));
            }
        }
    }
}

/// If all failures of a stretch were on one machine, drops the runs of other machines.
fn on_one_machine(points: &[Point], stretch: &[usize]) -> Vec<usize> {
    let mut machines = stretch.iter().filter(|at| failed_externally(&points[**at])).map(|at| &points[*at].runner);
    let first = machines.next().cloned().flatten();
    let is_one = first.is_some() && machines.all(|machine| *machine == first);
    stretch.iter().copied().filter(|at| !is_one || points[*at].runner == first).collect()
}

fn outage(runs: &[&Point]) -> Outage {
    let failures = || runs.iter().filter_map(|run| Some((&run.name, run.failure.as_ref()?)));
    let others = || failures().map(|(_, failure)| failure).filter(|failure| !is_of_test(failure));
    let blamed = |who| others().filter(|failure| failure.blame == Some(who)).count() as u64;
    let mut meanwhile: Vec<OutageFailures> = Vec::new();
    for (test, failure) in failures().filter(|(_, failure)| is_of_test(failure)) {
        let cause = Key::of(failure).owned();
        if let Some(entry) = meanwhile.iter_mut().find(|entry| entry.test == **test && entry.cause == cause) {
            entry.failures += 1;
        } else if meanwhile.len() < NAMED_MAX {
            let (test, run) = (test.to_string(), failure.run.clone());
            meanwhile.push(OutageFailures { test, cause, failures: 1, run });
        }
    }
    let runner = runs.first().and_then(|run| run.runner.as_deref());
    let runner = runner.filter(|name| runs.iter().all(|run| run.runner.as_deref() == Some(name)));
    Outage {
        first: runs.first().map_or(Timestamp::MIN, |run| run.started),
        last: runs.last().map_or(Timestamp::MIN, |run| run.started),
        runner: runner.map(str::to_owned),
        runs: runs.len() as u64,
        environment: blamed(Blame::Environment),
        harness: blamed(Blame::Harness),
        lost_ms: others().map(|failure| failure.elapsed_ms).sum(),
        meanwhile,
    }
}

/// A stretch that may still grow.
struct Candidate {
    /// The cumulative scores at its start and at its end.
    before: i64,
    up_to: i64,
    range: Range<usize>,
    /// The last candidate before this one with a lower `before`.
    lower: Option<usize>,
}

/// Finds the maximal stretches in which at least 80 % of the runs failed.
fn stretches(failed: &[bool]) -> Vec<Range<usize>> {
    let (mut found, mut sum): (Vec<Candidate>, i64) = (Vec::new(), 0);
    for (at, failed) in failed.iter().enumerate() {
        if !failed {
            sum += ENDED_OTHERWISE;
            continue;
        }
        let mut new = Candidate { before: sum, up_to: sum + FAILED, range: at..at + 1, lower: None };
        sum += FAILED;
        loop {
            let mut lower = found.len().checked_sub(1);
            while let Some(one) = lower.filter(|one| found[*one].before >= new.before) {
                lower = found[one].lower;
            }
            match lower {
                // The joined stretch scores higher than either one alone, so both become one.
                Some(one) if found[one].up_to < new.up_to => {
                    new.before = found[one].before;
                    new.range.start = found[one].range.start;
                    found.truncate(one);
                }
                _ => {
                    new.lower = lower;
                    found.push(new);
                    break;
                }
            }
        }
    }
    found.into_iter().map(|candidate| candidate.range).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::trends::testing::{Named as _, of_environment, of_product, passed};

    fn find_sorted(mut points: Vec<Point>) -> (Vec<Outage>, usize) {
        points.sort_by_key(|point| point.started);
        let (outages, in_outages) = find(&points);
        (outages, in_outages.into_iter().filter(|in_outages| *in_outages).count())
    }

    /// An hour in which two tests fail because of the environment.
    fn bad_hour(at: i64) -> [Point; 2] {
        [of_environment(at), of_environment(at).of("simple")]
    }

    #[test]
    fn a_night_on_which_everything_fails_is_one_outage() {
        let day = (0..20).chain(30..50).map(passed);
        let mut points: Vec<Point> = day.chain((20..30).flat_map(bad_hour)).collect();
        points.push(of_product(25, "FM-2"));
        let (outages, in_outages) = find_sorted(points);
        let [outage] = &outages[..] else { panic!("{outages:?}") };
        assert_eq!((outage.runs, outage.environment, outage.harness, in_outages), (21, 20, 0, 21));
        assert_eq!(
            (outage.first, outage.last),
            (crate::trends::testing::hour(20), crate::trends::testing::hour(29)),
            "across midnight"
        );
        let [meanwhile] = &outage.meanwhile[..] else { panic!("{outage:?}") };
        assert_eq!((meanwhile.test.as_str(), meanwhile.failures, meanwhile.run.as_str()), ("smoke", 1, "run-25"));
    }

    #[test]
    fn product_failures_are_not_an_outage() {
        let broken = (0..20).flat_map(|at| [of_product(at, "FM-2"), of_product(at, "FM-2").of("simple")]);
        assert_eq!(find_sorted(broken.collect()), (Vec::new(), 0));
    }

    #[test]
    fn outage_can_be_limited_to_one_machine() {
        let bad = (0..10).flat_map(bad_hour).map(|run| run.on("ci-9"));
        // The other machines pass a dozen runs every hour, so that few runs fail over all machines.
        let good = (0..10).flat_map(|at| (0..12).map(move |_| passed(at)));
        let (outages, in_outages) = find_sorted(bad.chain(good).collect());
        assert_eq!((outages.len(), outages[0].runner.as_deref(), in_outages), (1, Some("ci-9"), 20));
    }

    #[test]
    fn single_test_or_scattered_failures_are_not_an_outage() {
        assert_eq!(find_sorted((0..50).map(of_environment).collect()).0, []);
        let now_and_then = (0..100).flat_map(|at| if at % 10 == 0 { bad_hour(at) } else { [passed(at), passed(at)] });
        assert_eq!(find_sorted(now_and_then.collect()).0, []);
        let nights_apart = (0..10).map(|night| of_environment(night * 24).of(&format!("test-{}", night % 3)));
        assert_eq!(find_sorted(nights_apart.collect()).0, []);
    }

    /// A naive implementation of the definition: the best stretch, then recursively those before and after it.
    fn by_definition(failed: &[bool], from: usize, found: &mut Vec<Range<usize>>) {
        let score =
            |part: &[bool]| part.iter().map(|failed| if *failed { FAILED } else { ENDED_OTHERWISE }).sum::<i64>();
        let all = (0..failed.len()).flat_map(|start| (start + 1..=failed.len()).map(move |end| start..end));
        let Some(best) = all.max_by_key(|place| score(&failed[place.clone()])) else { return };
        if score(&failed[best.clone()]) > 0 {
            by_definition(&failed[..best.start], from, found);
            found.push(from + best.start..from + best.end);
            by_definition(&failed[best.end..], from + best.end, found);
        }
    }

    proptest! {
        #[test]
        fn stretches_match_the_naive_implementation(failed in prop::collection::vec(prop::bool::weighted(0.8), 0..60)) {
            let mut expected = Vec::new();
            by_definition(&failed, 0, &mut expected);
            prop_assert_eq!(stretches(&failed), expected);
        }
    }
}
