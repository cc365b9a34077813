use proptest::prelude::*;

use super::*;
use crate::testing::{Named as _, of_environment, of_product, passed};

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
    assert_eq!((outage.first, outage.last), (crate::testing::hour(20), crate::testing::hour(29)), "across midnight");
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
    let score = |part: &[bool]| part.iter().map(|failed| if *failed { FAILED } else { ENDED_OTHERWISE }).sum::<i64>();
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
