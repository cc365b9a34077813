//! The history as an HTML page: charts of each test over time, flakiest first.

mod charts;

use std::cmp::Reverse;

use crate::{FailedRun, Point, Series};
use jiff::Timestamp;
use maud::{Markup, html};
use report::page::document;
use support::text::count_of;
use verdict::Blame;

use self::charts::{LAYERS_MAX, Layer, Part};
use crate::trends::axis::Axis;
use crate::trends::cause::FailureFilter;
use crate::trends::durations::Durations;
use crate::trends::flakes::{Flake, flake};
use crate::trends::number_format;
use crate::trends::outage::Outage;
use crate::trends::rate_changes::RateChange;
use crate::trends::runs::{ComparableRuns, Runs, Test, branches};

/// Maximum number of tests with charts. The table lists more.
const TESTS_DRAWN: usize = 40;
/// Maximum number of tests in the table.
const TESTS_LISTED: usize = 1000;
/// Maximum number of tests whose charts are expanded.
const TESTS_OPEN: usize = 3;
/// Maximum number of phases in a chart. The slowest are shown.
const PHASES_DRAWN: usize = 6;

/// Renders a series of runs as a page. `points` must be in chronological order, and `durations` must be built from the
/// same runs.
#[must_use]
pub fn page(points: &[Point], durations: &Durations, of: &Series, now: Timestamp) -> String {
    let Runs { tests, outages } = Runs::sort(points);
    let of_tests = count_of(tests.len(), "test");
    let mut tests: Vec<(Flake, Test<'_>)> =
        ComparableRuns::all(tests).map(|comparable_runs| (flake(&comparable_runs), comparable_runs.test)).collect();
    let failures = |flake: &Flake| flake.causes.iter().map(|cause| cause.tally.failures).sum::<u64>();
    tests.sort_by_key(|(flake, _)| Reverse((flake.own.flaky, flake.own.tally.failures, failures(flake))));
    let lost: u64 = points.iter().filter_map(|point| point.failure.as_ref()).map(|failure| failure.elapsed_ms).sum();
    let title = match (&of.name, &of.branch) {
        (None, None) => "History of all tests".to_owned(),
        (None, Some(branch)) => format!("History of all tests on {branch}"),
        (Some(name), None) => format!("History of {name}"),
        (Some(name), Some(branch)) => format!("History of {name} on {branch}"),
    };
    let runs = count_of(points.len(), "run");
    let since = of.since.map_or_else(String::new, |since| format!(" since {}", number_format::day(since)));
    let inside = html! {
        h1 { (title) }
        p {
            (runs) " of " (of_tests) (since) ", until " (now.strftime("%-d %b %Y %H:%M UTC")) ". Failures took " (number_format::minutes(lost)) " in all."
            @if branches(points) > 1 { " The runs are of " (branches(points)) " branches; --branch draws one." }
        }
        @if !tests.is_empty() {
            h2 { "The flakiest first" }
            (overview(&tests))
            p .soft {
                "Rates are of what a test itself can do: a failure of the environment or the harness is counted apart, and no run of an "
                "outage is in a rate. Flaky is a failure where the same test of the same sources also passed."
            }
            @for ((flake, test), number) in tests.iter().zip(0..TESTS_DRAWN) {
                details .run open[tests.len() == 1 || number < TESTS_OPEN && !test.runs.failed.is_empty()] {
                    summary { h2 { (flake.title()) } }
                    // The id is inside the collapsed element, so that the browser expands it when following a link.
                    div id=(format!("test-{number}")) { (test_charts(flake, test, durations, &outages)) }
                }
            }
            @if tests.len() > TESTS_DRAWN { p { "Only the first " (TESTS_DRAWN) " tests have charts; --scenario draws any other." } }
        }
        @if lost > 0 {
            h2 { "Time that failures took" }
            (charts::stack(&durations.axis, "Time that failures took", &lost_by_blame(&durations.axis, points), number_format::minutes))
        }
        @if !outages.is_empty() {
            h2 { "Outages" }
            pre .context { "\n" (number_format::outages(&outages)) }
        }
        p .soft { "Made by harness " (env!("CARGO_PKG_VERSION")) " from the history of this machine; each point covers " (durations.axis.describe_length()) "." }
    };
    document(&title, None, &inside)
}

/// All tests at a glance.
fn overview(tests: &[(Flake, Test<'_>)]) -> Markup {
    html! {
        div .wide tabindex="0" role="group" aria-label="All tests" {
            table {
                thead { tr { th { "Test" } th .time { "Failed" } th { "Rate" } th .time { "Flaky" } th .time { "Environment" } th .time { "Time lost" } } }
                tbody {
                    @for ((flake, _), number) in tests.iter().zip(0..TESTS_LISTED) {
                        @let (Flake { own, causes, .. }, test) = (flake, flake.title());
                        @let others: u64 = causes.iter().map(|cause| cause.tally.failures).sum::<u64>().saturating_sub(own.tally.failures);
                        @let lost: u64 = causes.iter().map(|cause| cause.lost_ms).sum();
                        tr {
                            td { @if number < TESTS_DRAWN { a href=(format!("#test-{number}")) { (test) } } @else { (test) } }
                            td .time { (number_format::of(own.tally)) }
                            td { (number_format::rate(own.tally)) }
                            td .time { (own.flaky) }
                            td .time { (others) }
                            td .time { (number_format::minutes(lost)) }
                        }
                    }
                }
            }
        }
        @if tests.len() > TESTS_LISTED { p { "and " (tests.len() - TESTS_LISTED) " more" } }
    }
}

/// The charts of one test.
fn test_charts(flake: &Flake, test: &Test<'_>, durations: &Durations, outages: &[Outage]) -> Markup {
    let axis = &durations.axis;
    let phases = durations.longest(&flake.test, PHASES_DRAWN);
    html! {
        @if !test.runs.failed.is_empty() { p .reason { strong { (flake.reason) "." } } }
        h3 { "How often it passed" }
        (charts::rate(axis, &parts(axis, test), &RateChange::all(&test.runs.all, FailureFilter::OfTest), outages))
        @if !test.runs.failed.is_empty() {
            h3 { "What it failed of" }
            (charts::stack(axis, "What it failed of", &causes(axis, test), |failures| failures.to_string()))
        }
        @if !phases.is_empty() {
            h3 { "What its phases took" @if flake.inputs.is_some() { ", with any k3s" } }
            (charts::phases(axis, &phases))
        }
    }
}

/// For each part of the axis, the range of the test's runs in it.
fn run_ranges(axis: &Axis, test: &Test<'_>) -> impl Iterator<Item = std::ops::Range<usize>> {
    let ends = (1..axis.count).map(|part| test.runs.position_of(axis.start_of(part))).chain([test.runs.all.len()]);
    let ends: Vec<usize> = ends.collect();
    std::iter::once(0).chain(ends.clone()).zip(ends).map(|(start, end)| start..end)
}

fn parts(axis: &Axis, test: &Test<'_>) -> Vec<Part> {
    let part = |range: std::ops::Range<usize>| {
        let own = test.runs.tally(range.clone(), FailureFilter::OfTest);
        Part { own, others: range.len() as u64 - own.runs }
    };
    run_ranges(axis, test).map(part).collect()
}

/// The most frequent causes, and all others together.
fn causes(axis: &Axis, test: &Test<'_>) -> Vec<Layer> {
    let counted = |key| {
        let amounts = run_ranges(axis, test).map(|range| test.runs.tally(range, FailureFilter::Of(key)).failures);
        (key, amounts.collect::<Vec<u64>>())
    };
    let mut all: Vec<_> = test
        .causes()
        .into_iter()
        .map(counted)
        .filter(|(_, amounts)| amounts.iter().any(|amount| *amount > 0))
        .collect();
    let rest = if all.len() > LAYERS_MAX { all.split_off(LAYERS_MAX - 1) } else { Vec::new() };
    let mut layers: Vec<Layer> = all
        .into_iter()
        .map(|(key, amounts)| Layer { name: key.owned().to_string(), is_external: !key.is_of_test(), amounts })
        .collect();
    if !rest.is_empty() {
        let sum = |part: usize| rest.iter().map(|(_, amounts)| amounts[part]).sum();
        layers.push(Layer {
            name: count_of(rest.len(), "other cause"),
            is_external: false,
            amounts: (0..axis.count).map(sum).collect(),
        });
    }
    layers
}

/// The time that failed runs took, by who is to blame, including those in outages.
fn lost_by_blame(axis: &Axis, points: &[Point]) -> Vec<Layer> {
    const BLAMED: [(Option<Blame>, &str); 5] = [
        (Some(Blame::Product), "the product"),
        (Some(Blame::Configuration), "the configuration"),
        (Some(Blame::Environment), "the environment"),
        (Some(Blame::Harness), "the harness"),
        (None, "nobody known"),
    ];
    let failed: Vec<(usize, &FailedRun)> =
        points.iter().filter_map(|point| Some((axis.part_of(point.started), point.failure.as_deref()?))).collect();
    let layer = |(blame, name): (Option<Blame>, &str)| {
        let mut amounts = vec![0; axis.count];
        failed
            .iter()
            .filter(|(_, failure)| failure.blame == blame)
            .for_each(|(part, failure)| amounts[*part] += failure.elapsed_ms);
        Layer { name: name.to_owned(), is_external: !record::read_back::blames_test(blame), amounts }
    };
    BLAMED.into_iter().map(layer).filter(|layer| layer.amounts.iter().any(|ms| *ms > 0)).collect()
}
