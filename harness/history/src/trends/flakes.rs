//! How often each test fails, and for which causes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;

use crate::{FailedRun, Point};
use jiff::Timestamp;
use serde::Serialize;
use support::stats::{Interval, Tally, Threshold, Trend, compare};
use support::text::count_of;

use crate::trends::cause::{Cause, FailureFilter, is_of_test};
use crate::trends::failure_pattern::{self, Pattern};
use crate::trends::outage::Outage;
use crate::trends::runs::{ComparableRuns, Inputs, RunSeries, Runs, Test, titled};
use crate::trends::{CONFIDENCE, number_format};

/// Maximum number of failure modes listed for the failures of a step.
const MODES_MAX: usize = 5;

/// The failures of many runs, by test.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Flakes {
    pub schema_version: u32,
    /// Only runs since this time are counted.
    pub since: Timestamp,
    /// The number of runs that passed or failed, including those in outages.
    pub runs: u64,
    /// Outages, earliest first. Their runs are excluded from all rates.
    pub outages: Vec<Outage>,
    /// Tests with failures, sorted by the number of their own failures, highest first. A test that ran with several k3s
    /// builds or images has one entry for each.
    pub tests: Vec<Flake>,
    /// How many tests never failed.
    pub never_failed: u64,
}

/// How often a test fails.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Flake {
    /// The scenario's name, or the command's.
    pub test: String,
    /// The k3s and image of these runs, if the test was run with several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<Inputs>,
    /// All failures that are the test's own: those of the product and of the scenario.
    pub own: Counted,
    /// The pattern of its failures over time.
    pub pattern: Pattern,
    /// The reason for choosing this pattern, in one sentence.
    pub reason: String,
    /// The most frequent causes, including those of the environment and the harness.
    pub causes: Vec<Counted>,
    /// The test's own failures during outages. The other fields exclude them.
    pub own_in_outages: u64,
}

/// How often a test failed, for one cause or for all of its own causes.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Counted {
    /// The cause; `None` for all failures that are the test's own.
    pub cause: Option<Cause>,
    /// The runs that count for this cause, and how many of them it made fail. A run that the environment ended does not
    /// count for causes in the product.
    pub tally: Tally,
    /// The 95 % confidence interval of the rate.
    pub interval: Interval,
    /// Failures of a test that also passed on the same revision.
    pub flaky: u64,
    /// In how many episodes it happened; an episode is one test from one state of the sources.
    pub episodes: u64,
    /// When the first of the failed runs began.
    pub first: Option<Timestamp>,
    /// When the last of them began.
    pub last: Option<Timestamp>,
    /// The id of the last of them.
    pub last_run: Option<String>,
    /// Whether the later half of the runs fails more or less often than the earlier half.
    pub trend: Trend,
    /// The total duration of the failed runs.
    pub lost_ms: u64,
    /// If the cause is a step: the failure modes that were recognised in these failures and may explain them, most
    /// frequent first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub may_explain: Vec<ModeSeen>,
}

/// How often a failure mode was recognised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ModeSeen {
    /// The failure mode, or the look-alike.
    pub mode: String,
    /// In how many failures.
    pub failures: u64,
}

/// Counts failures by test and cause. `points` are the runs since `since`, in chronological order.
#[must_use]
pub fn flakes(points: &[Point], since: Timestamp) -> Flakes {
    let Runs { tests, outages } = Runs::sort(points);
    let all = tests.len() as u64;
    let failed = |test: &Test<'_>| !test.runs.failed.is_empty() || own_in_outages(test) > 0;
    let failing: Vec<_> = tests.into_iter().filter(|(_, test)| failed(test)).collect();
    let never_failed = all - failing.len() as u64;
    let mut tests: Vec<Flake> = ComparableRuns::all(failing).map(|comparable_runs| flake(&comparable_runs)).collect();
    let order = |test: &Flake| {
        let others: u64 = test.causes.iter().map(|cause| cause.tally.failures).sum();
        Reverse((test.own.tally.failures, others))
    };
    tests.sort_by_key(order);
    Flakes { schema_version: 1, since, runs: points.len() as u64, outages, tests, never_failed }
}

fn own_in_outages(test: &Test<'_>) -> u64 {
    test.in_outages.failures().filter(|failure| is_of_test(failure)).count() as u64
}

pub(crate) fn flake(comparable_runs: &ComparableRuns<'_>) -> Flake {
    let ComparableRuns { name, inputs, test } = comparable_runs;
    let (pattern, reason) = failure_pattern::judge(&test.runs);
    let causes = test.causes().into_iter().map(|key| counted(FailureFilter::Of(key), &test.runs));
    Flake {
        test: (*name).to_owned(),
        inputs: inputs.clone(),
        own: counted(FailureFilter::OfTest, &test.runs),
        pattern,
        reason,
        causes: causes.filter(|cause| cause.tally.failures > 0).collect(),
        own_in_outages: own_in_outages(test),
    }
}

pub(crate) fn counted(filter: FailureFilter<'_>, runs: &RunSeries<'_>) -> Counted {
    let failures = runs.failed.iter().filter(|(_, failure)| filter.classify(failure) == Some(true));
    let failures: Vec<(&Point, &FailedRun)> = failures.map(|(at, failure)| (runs.all[*at], *failure)).collect();
    let episodes: HashSet<_> = failures.iter().map(|(_, failure)| (&failure.test, &failure.sources)).collect();
    let (half, all) = (runs.all.len() / 2, runs.all.len());
    let (earlier, later) = (runs.tally(0..half, filter), runs.tally(half..all, filter));
    let tally = Tally { runs: earlier.runs + later.runs, failures: earlier.failures + later.failures };
    Counted {
        cause: filter.cause(),
        tally,
        interval: tally.wilson(CONFIDENCE),
        flaky: failures.iter().filter(|(_, failure)| failure.flaky).count() as u64,
        episodes: episodes.len() as u64,
        first: failures.first().map(|(run, _)| run.started),
        last: failures.last().map(|(run, _)| run.started),
        last_run: failures.last().map(|(_, failure)| failure.run.clone()),
        trend: compare(earlier, later, &Threshold::default()).trend,
        lost_ms: failures.iter().map(|(_, failure)| failure.elapsed_ms).sum(),
        may_explain: match filter {
            FailureFilter::Of(key) if key.mode().is_none() => modes_seen(&failures),
            FailureFilter::Of(_) | FailureFilter::OfTest => Vec::new(),
        },
    }
}

fn modes_seen(failures: &[(&Point, &FailedRun)]) -> Vec<ModeSeen> {
    let mut seen: BTreeMap<&str, u64> = BTreeMap::new();
    for mode in failures.iter().filter_map(|(_, failure)| failure.mode.as_deref()) {
        *seen.entry(mode).or_default() += 1;
    }
    let mut seen: Vec<_> =
        seen.into_iter().map(|(mode, failures)| ModeSeen { mode: mode.to_owned(), failures }).collect();
    seen.sort_by_key(|seen| Reverse(seen.failures));
    seen.truncate(MODES_MAX);
    seen
}

impl Flakes {
    #[must_use]
    pub fn render(&self) -> String {
        let names: HashSet<&str> = self.tests.iter().map(|test| test.test.as_str()).collect();
        let tests = self.never_failed + names.len() as u64;
        let (runs, of, since) =
            (count_of(self.runs, "run"), count_of(tests, "test"), number_format::minute(self.since));
        let good = if self.never_failed > 0 { format!("; {} never failed", self.never_failed) } else { String::new() };
        let mut out = format!("since {since} UTC: {runs} of {of}{good}\n");
        out.push_str(&number_format::outages(&self.outages));
        for test in &self.tests {
            out.push('\n');
            out.push_str(&test.render());
        }
        out
    }
}

impl Flake {
    /// The test's display name, including its k3s and image if it ran with several.
    pub(crate) fn title(&self) -> String {
        titled(&self.test, self.inputs.as_ref())
    }

    fn render(&self) -> String {
        let Self { own, reason, .. } = self;
        let test = self.title();
        let mut out = match own.tally {
            Tally { runs: 0, .. } => format!("{test}: no run produced a result"),
            Tally { failures: 0, runs } => {
                let high = support::text::percent(own.interval.high);
                format!("{test}: no product failures in {}, so the rate is under {high}", count_of(runs, "run"))
            }
            tally => {
                format!(
                    "{test}: {} runs failed, {}; {} flaky",
                    number_format::of(tally),
                    number_format::rate(tally),
                    own.flaky
                )
            }
        };
        out.push('\n');
        let _ = writeln!(out, "  {reason}");
        if self.own_in_outages > 0 {
            let more = count_of(self.own_in_outages, "failure");
            let _ = writeln!(out, "  plus {more} during outages (see above)");
        }
        let heading = ["CAUSE", "RUNS", "RATE", "FLAKY", "EPISODES", "SEEN", "LOST", ""].map(str::to_owned);
        let rows: Vec<_> = std::iter::once(heading).chain(self.causes.iter().flat_map(Counted::rows)).collect();
        if rows.len() > 1 {
            out.push_str(&number_format::table(2, &rows));
        }
        out
    }
}

impl Counted {
    /// The table row for the cause, followed by a row for each mode that may explain it.
    fn rows(&self) -> impl Iterator<Item = [String; 8]> {
        let explained = self.may_explain.iter().map(|ModeSeen { mode, failures }| {
            let mut row: [String; 8] = Default::default();
            [row[0], row[1]] = [format!("  {mode} may explain"), format!("{failures} of them")];
            row
        });
        std::iter::once(self.row()).chain(explained)
    }

    fn row(&self) -> [String; 8] {
        let seen = match (self.first.map(number_format::day), self.last.map(number_format::day)) {
            (Some(first), Some(last)) if first == last => first,
            (Some(first), Some(last)) => format!("{first} to {last}"),
            _ => String::new(),
        };
        [
            self.cause.as_ref().map(ToString::to_string).unwrap_or_default(),
            number_format::of(self.tally),
            number_format::rate(self.tally),
            self.flaky.to_string(),
            self.episodes.to_string(),
            seen,
            number_format::minutes(self.lost_ms),
            number_format::trend(self.trend).to_owned(),
        ]
    }
}
