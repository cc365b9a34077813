//! Finds what fails more often than before, and since when.

use crate::Point;
use jiff::Timestamp;
use model::config::{Age, Quarantine, Rate};
use record::origin::scenario_of;
use record::stored_run::blames_test;
use serde::Serialize;
use support::stats::{Comparison, Tally, Threshold, Trend, compare};
use support::text::{count_of, percent};

use crate::trends::cause::{Cause, FailureFilter, is_of_test, mode_of};
use crate::trends::number_format;
use crate::trends::outage::Outage;
use crate::trends::rate_changes::RateChange;
use crate::trends::runs::{ComparableRuns, Inputs, RunSeries, Runs, Test, branches, titled};

/// Minimum number of failures needed to locate a change point.
const CHANGE_POINT_FAILURES_MIN: u64 = 3;
/// Maximum number of inconclusive comparisons shown.
const UNSETTLED_SHOWN: usize = 20;
/// Maximum number of tests named in one line.
const TESTS_NAMED: usize = 10;

/// The two periods that are compared: the sample, which ends now, and the baseline before it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Windows {
    /// When the sample ends.
    pub now: Timestamp,
    /// How far back the sample goes.
    pub sample: Age,
    /// How far back the baseline goes from there.
    pub baseline: Age,
    /// The probability, over all comparisons together, that no regression is reported if nothing changed.
    pub confidence: f64,
    /// The smallest difference of rates that matters.
    pub least_effect: Rate,
}

impl Windows {
    /// When the sample begins.
    #[must_use]
    pub fn sample_since(&self) -> Timestamp {
        self.sample.before(self.now)
    }

    /// When the baseline begins: [`regress`] needs the runs since then.
    #[must_use]
    pub fn since(&self) -> Timestamp {
        self.baseline.before(self.sample_since())
    }
}

/// How each test, and each cause of its failures, compares with the baseline.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Regress {
    pub schema_version: u32,
    /// The periods that were compared.
    pub windows: Windows,
    /// Runs of the baseline that passed or failed.
    pub baseline_runs: u64,
    /// Runs of the sample that passed or failed.
    pub sample_runs: u64,
    /// Outages in both periods; their runs are left out.
    pub outages: Vec<Outage>,
    /// The number of tests with runs in both periods. A test counts once for each combination of k3s and image that has
    /// runs in both.
    pub comparable: u64,
    /// The comparisons: regressions first, then improvements, then those without evidence of a change.
    pub compared: Vec<Compared>,
    /// Tests that have no baseline runs with this k3s and image, and so nothing to compare with.
    pub new_tests: Vec<NewTest>,
    /// Tests that are in the baseline only.
    pub not_run: Vec<String>,
    /// How many branches the runs are from. If there are several, a commit may be on any of them.
    pub branches: usize,
}

/// A test without runs before the sample.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NewTest {
    pub test: String,
    /// The k3s and image of these runs, if the test was run with several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<Inputs>,
    /// Its runs, and how many of them are its own failures.
    pub sample: Tally,
}

/// How often something fails, now and before.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Compared {
    pub test: String,
    /// The k3s and image of these runs, if the test was run with several: only runs with the same ones are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<Inputs>,
    /// The cause that is compared; `None` for all failures that are the test's own.
    pub cause: Option<Cause>,
    pub baseline: Tally,
    pub sample: Tally,
    /// The direction of the change, and its significance.
    #[serde(flatten)]
    pub comparison: Comparison,
    /// Whether it is a regression only if runs during outages are counted. The outage may or may not be the cause.
    pub in_outage: bool,
    /// The latest change of its rate, if there is one.
    pub since: Option<RateChange>,
    /// The quarantine entry that covers it, in which case it does not count as a regression.
    pub quarantine: Option<Quarantine>,
}

/// Compares the sample with the baseline. `points` are the runs since [`Windows::since`], in chronological order.
///
/// The confidence is that of all comparisons together (Bonferroni correction). Otherwise, a job that compares a hundred
/// tests every night would find five that got worse by chance.
#[must_use]
pub fn regress(points: &[Point], windows: &Windows, quarantine: &[Quarantine]) -> Regress {
    let Runs { tests, outages } = Runs::sort(points);
    let sample_start = windows.sample_since();
    let is_in = |test: &Test<'_>, sample: bool| {
        test.runs.all.iter().chain(&test.in_outages.all).any(|run| (run.started >= sample_start) == sample)
    };
    let not_run = tests.iter().filter(|(_, test)| !is_in(test, true)).map(|(name, _)| (*name).to_owned()).collect();
    let (mut new_tests, mut wanted, mut comparable) = (Vec::new(), Vec::new(), 0);
    let tests: Vec<ComparableRuns<'_>> = ComparableRuns::all(tests).collect();
    for comparable_runs in &tests {
        let ComparableRuns { name, inputs, test } = comparable_runs;
        match (is_in(test, false), is_in(test, true)) {
            (true, true) => {
                comparable += 1;
                wanted.extend(test.failure_filters().into_iter().map(|filter| (comparable_runs, filter)));
            }
            (false, true) => {
                let sample = test.runs.tally(0..test.runs.all.len(), FailureFilter::OfTest);
                new_tests.push(NewTest { test: (*name).to_owned(), inputs: inputs.clone(), sample });
            }
            _ => {}
        }
    }
    let error = (1.0 - windows.confidence) / wanted.len().max(1) as f64;
    let threshold = Threshold::new(1.0 - error, windows.least_effect.get()).unwrap_or_default();
    let today = day_of(windows.now);
    let in_force: Vec<&Quarantine> = quarantine.iter().filter(|entry| !entry.is_expired(today)).collect();
    let compared = wanted.into_iter().map(|(comparable_runs, filter)| {
        let found = compare_periods(comparable_runs, filter, (sample_start, &threshold));
        let quarantine =
            find_excusing_entry(&found, &comparable_runs.test, filter, (sample_start, &threshold), &in_force).cloned();
        Compared { quarantine, ..found }
    });
    let mut compared: Vec<Compared> = compared.collect();
    let order = |trend| match trend {
        Trend::Worse => 0,
        Trend::Better => 1,
        Trend::NoEvidence => 2,
    };
    compared.sort_by(|one, other| {
        let by_trend = order(one.comparison.trend).cmp(&order(other.comparison.trend));
        by_trend.then(one.comparison.p_value.total_cmp(&other.comparison.p_value))
    });
    let sample_runs = points.iter().filter(|point| point.started >= sample_start).count() as u64;
    Regress {
        schema_version: 1,
        windows: *windows,
        baseline_runs: points.len() as u64 - sample_runs,
        sample_runs,
        outages,
        comparable,
        compared,
        new_tests,
        not_run,
        branches: branches(points),
    }
}

/// The day in UTC.
pub(crate) fn day_of(time: Timestamp) -> jiff::civil::Date {
    time.to_zoned(jiff::tz::TimeZone::UTC).date()
}

/// As [`compare`], but a single failure is never evidence of a change, however rare failures were before.
fn compare_tallies(baseline: Tally, sample: Tally, threshold: &Threshold) -> Comparison {
    let found = compare(baseline, sample, threshold);
    let is_anecdote = match found.trend {
        Trend::Worse => sample.failures < 2,
        Trend::Better => baseline.failures < 2,
        Trend::NoEvidence => false,
    };
    // At this rate, it takes as many runs again to see a second failure.
    let open = Comparison { trend: Trend::NoEvidence, runs_to_settle: Some(sample.runs), ..found };
    if is_anecdote { open } else { found }
}

fn compare_periods(
    comparable_runs: &ComparableRuns<'_>,
    filter: FailureFilter<'_>,
    (sample_start, threshold): (Timestamp, &Threshold),
) -> Compared {
    let test = &comparable_runs.test;
    let tally = |runs: &RunSeries<'_>, from, to| runs.tally(from..to, filter);
    let (place, end) = (test.runs.position_of(sample_start), test.runs.all.len());
    let (baseline, mut sample) = (tally(&test.runs, 0, place), tally(&test.runs, place, end));
    let mut comparison = compare_tallies(baseline, sample, threshold);
    let mut in_outage = false;
    if filter.is_of_test() && comparison.trend != Trend::Worse {
        // An outage must not hide a regression, so the runs during outages are tried as well.
        let meanwhile = tally(&test.in_outages, test.in_outages.position_of(sample_start), test.in_outages.all.len());
        let all = Tally { runs: sample.runs + meanwhile.runs, failures: sample.failures + meanwhile.failures };
        let with_outages = compare_tallies(baseline, all, threshold);
        if meanwhile.failures > 0 && with_outages.trend == Trend::Worse {
            (sample, comparison, in_outage) = (all, with_outages, true);
        }
    }
    let can_be_placed = baseline.failures + sample.failures >= CHANGE_POINT_FAILURES_MIN && !in_outage;
    Compared {
        test: comparable_runs.name.to_owned(),
        inputs: comparable_runs.inputs.clone(),
        cause: filter.cause(),
        baseline,
        sample,
        comparison,
        in_outage,
        since: can_be_placed.then(|| RateChange::find(&test.runs.all, filter)).flatten(),
        quarantine: None,
    }
}

/// Finds the quarantine entry that excuses a change: one that matches the compared cause. If all causes are compared
/// together, an entry also applies if there would be no regression without the quarantined failures.
fn find_excusing_entry<'q>(
    found: &Compared,
    test: &Test<'_>,
    filter: FailureFilter<'_>,
    (sample_start, threshold): (Timestamp, &Threshold),
    in_force: &[&'q Quarantine],
) -> Option<&'q Quarantine> {
    let scenario = scenario_of(&found.test);
    let names = |mode| in_force.iter().find(|entry| entry.covers(scenario, mode, filter.is_of_test())).copied();
    let direct_match = names(found.cause.as_ref().and_then(|cause| cause.mode.as_deref()));
    if direct_match.is_some() || filter != FailureFilter::OfTest || found.comparison.trend != Trend::Worse {
        return direct_match;
    }
    let (mut baseline, mut sample, mut entry) = (found.baseline, found.sample, None);
    let in_outages = test
        .in_outages
        .failed
        .iter()
        .filter(|_| found.in_outage)
        .map(|(at, failure)| (test.in_outages.all[*at], failure));
    let failed = test.runs.failed.iter().map(|(at, failure)| (test.runs.all[*at], failure)).chain(in_outages);
    for (run, failure) in failed.filter(|(_, failure)| is_of_test(failure)) {
        let Some(named) = names(mode_of(failure)) else { continue };
        entry = Some(named);
        let side = if run.started < sample_start { &mut baseline } else { &mut sample };
        side.failures = side.failures.saturating_sub(1);
    }
    entry.filter(|_| compare_tallies(baseline, sample, threshold).trend != Trend::Worse)
}

impl Regress {
    /// Whether something got worse that is not in quarantine.
    #[must_use]
    pub fn is_worse(&self) -> bool {
        self.compared.iter().any(|one| one.comparison.trend == Trend::Worse && one.quarantine.is_none())
    }

    /// Whether any test has runs in both periods, so that there is something to compare.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.comparable > 0
    }

    #[must_use]
    pub fn render(&self) -> String {
        let Self { windows, compared, .. } = self;
        let (sample, baseline) = (count_of(self.sample_runs, "run"), count_of(self.baseline_runs, "run"));
        let (last, before) = (windows.sample, windows.baseline);
        let mut out = format!("last {last} ({sample}) compared with the previous {before} ({baseline})\n");
        if !self.is_known() {
            out.push_str("inconclusive: there is nothing to compare\n");
        }
        out.push_str(&number_format::outages(&self.outages));
        let with = |trend| compared.iter().filter(move |one| one.comparison.trend == trend);
        for one in with(Trend::Worse).chain(with(Trend::Better)) {
            out.push('\n');
            out.push_str(&one.render());
        }
        let unsettled: Vec<_> = with(Trend::NoEvidence).map(Compared::row).collect();
        if !unsettled.is_empty() {
            out.push_str("\nno evidence of a change:\n");
            out.push_str(&number_format::table(2, &unsettled[..unsettled.len().min(UNSETTLED_SHOWN)]));
        }
        if unsettled.len() > UNSETTLED_SHOWN {
            out.push_str(&format!("  and {} more; use --json to see all\n", unsettled.len() - UNSETTLED_SHOWN));
        }
        let new = |new: &NewTest| {
            format!("{} ({} failed)", titled(&new.test, new.inputs.as_ref()), number_format::of(new.sample))
        };
        let new: Vec<String> = self.new_tests.iter().map(new).collect();
        for (tests, what) in [(&new, "new, nothing to compare with"), (&self.not_run, "not run recently")] {
            if !tests.is_empty() {
                let more = if tests.len() > TESTS_NAMED { ", …" } else { "" };
                let named = tests[..tests.len().min(TESTS_NAMED)].join(", ");
                out.push_str(&format!("\n{what}: {named}{more}\n"));
            }
        }
        if !compared.is_empty() {
            let (effect, sure) = (percent(windows.least_effect.get()), percent(windows.confidence));
            let all = count_of(compared.len(), "comparison");
            out.push_str(&format!(
                "\na change means a difference of at least {effect}, with {sure} confidence across {all}\n"
            ));
        }
        if self.branches > 1 {
            out.push_str(&format!("the runs come from {} branches; use --branch to select one\n", self.branches));
        }
        out
    }
}

impl Compared {
    fn is_of_test(&self) -> bool {
        self.cause.as_ref().is_none_or(|cause| blames_test(cause.blame))
    }

    fn title(&self) -> String {
        let test = titled(&self.test, self.inputs.as_ref());
        match &self.cause {
            Some(cause) => format!("{test} ({cause})"),
            None => test,
        }
    }

    fn rates(&self) -> String {
        let side =
            |tally: Tally| format!("{} ({})", tally.rate().map_or_else(String::new, percent), number_format::of(tally));
        format!("{}, previously {}", side(self.sample), side(self.baseline))
    }

    fn render(&self) -> String {
        let word = if self.comparison.trend == Trend::Worse { "WORSE " } else { "better" };
        let mut out = format!("{word} {}: fails in {}\n", self.title(), self.rates());
        if self.in_outage {
            out.push_str("       only if runs during an outage are included; the outage may be the cause, but this counts as a regression\n");
        }
        if let Some(since) = &self.since {
            out.push_str(&format!("       {}\n", since.describe(self.is_of_test())));
        }
        if let Some(Quarantine { expires, owner, .. }) = &self.quarantine {
            out.push_str(&format!(
                "       in quarantine until {expires}, owner {owner}: not counted as a regression\n"
            ));
        }
        out
    }

    fn row(&self) -> [String; 4] {
        let settled = match self.comparison.runs_to_settle {
            Some(runs) => format!("{} needed for a conclusion at this rate", count_of(runs, "more run")),
            None if self.sample.runs == 0 => "no run produced a result".to_owned(),
            None => "the difference or the baseline is too small".to_owned(),
        };
        let since = self
            .since
            .as_ref()
            .map_or_else(String::new, |since| format!("; changed {}", since.describe(self.is_of_test())));
        let side = |tally: Tally| {
            format!("{} ({})", number_format::of(tally), tally.rate().map_or_else(|| "?".to_owned(), percent))
        };
        [self.title(), side(self.sample), format!("previously {}", side(self.baseline)), format!("{settled}{since}")]
    }
}
