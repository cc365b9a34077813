//! Exports all runs as Prometheus metrics, in text exposition format 0.0.4.
//!
//! Counters never decrease, because the totals include removed runs. Runs without a verdict are in no counter, since
//! they may still get one. If there are too many names, those with the earliest first run keep their own series and the
//! rest share one, so a new name never displaces an old one.

use std::cmp::max;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::{Outcome, Total};
use jiff::Timestamp;
use support::text::printable::printable;
use verdict::Blame;

/// Maximum number of scenarios and commands with their own series.
const SCENARIOS_MAX: usize = 100;
/// Maximum number of failure modes with their own series, per scenario or command.
const MODES_MAX: usize = 20;
/// The label under which all others are counted together.
const OTHERS: &str = "(others)";

/// Whom a failure can be blamed on.
const BLAMES: [Blame; 4] = [Blame::Product, Blame::Configuration, Blame::Environment, Blame::Harness];

/// A metric's name, type, help text and labels.
struct Family {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
}

const RUNS: Family = Family {
    name: "harness_runs_total",
    kind: "counter",
    help: "Finished runs, by outcome and blame.",
    labels: &["scenario", "outcome", "blame"],
};
const FLAKY: Family = Family {
    name: "harness_flaky_runs_total",
    kind: "counter",
    help: "Failed runs whose test also passed on the same revision.",
    labels: &["scenario", "blame"],
};
const FAILURES: Family = Family {
    name: "harness_failures_total",
    kind: "counter",
    help: "Failed runs, by failure mode.",
    labels: &["scenario", "mode"],
};
const LOST: Family = Family {
    name: "harness_lost_seconds_total",
    kind: "counter",
    help: "Time spent on failed runs.",
    labels: &["scenario", "blame"],
};
const DURATION: Family = Family {
    name: "harness_run_duration_seconds",
    kind: "summary",
    help: "Duration of runs.",
    labels: &["scenario", "outcome"],
};
const LAST: Family = Family {
    name: "harness_last_run_timestamp_seconds",
    kind: "gauge",
    help: "Start time of the latest run with this outcome.",
    labels: &["scenario", "outcome"],
};
const UNFINISHED: Family = Family {
    name: "harness_unfinished_runs",
    kind: "gauge",
    help: "Runs without a verdict: still running, or killed.",
    labels: &["scenario"],
};

/// The series of a metric: its values, keyed by label values.
type Series = BTreeMap<Vec<String>, u64>;

#[derive(Default)]
struct Metrics {
    runs: Series,
    flaky: Series,
    failures: Series,
    lost_ms: Series,
    took_ms: Series,
    took: Series,
    last: Series,
    unfinished: Series,
}

/// Writes the counted runs as metrics.
#[must_use]
pub fn metrics(totals: &[Total]) -> String {
    let scenarios = earliest_names(totals.iter().map(|total| (total.name.as_str(), total.first)), SCENARIOS_MAX);
    let mut modes: BTreeMap<&str, Vec<(&str, Timestamp)>> = BTreeMap::new();
    for total in totals.iter().filter(|total| total.outcome == Outcome::Failed) {
        let scenario = own_or_others(&scenarios, &total.name);
        modes.entry(scenario).or_default().extend(total.mode.as_deref().map(|mode| (mode, total.first)));
    }
    let modes: BTreeMap<_, _> =
        modes.into_iter().map(|(scenario, modes)| (scenario, earliest_names(modes.into_iter(), MODES_MAX))).collect();
    let mut metrics = Metrics::default();
    for total in totals {
        let scenario = own_or_others(&scenarios, &total.name);
        let mode = total
            .mode
            .as_deref()
            .map_or("unexplained", |mode| modes.get(scenario).map_or(OTHERS, |modes| own_or_others(modes, mode)));
        metrics.add(total, scenario, mode);
    }
    metrics.render()
}

/// Returns the `limit` names with the earliest first run.
fn earliest_names<'a>(names: impl Iterator<Item = (&'a str, Timestamp)>, limit: usize) -> BTreeSet<&'a str> {
    let mut firsts: BTreeMap<&str, Timestamp> = BTreeMap::new();
    for (name, at) in names {
        let first = firsts.entry(name).or_insert(at);
        *first = at.min(*first);
    }
    let mut names: Vec<_> = firsts.into_iter().map(|(name, first)| (first, name)).collect();
    names.sort_unstable();
    names.into_iter().take(limit).map(|(_, name)| name).collect()
}

fn own_or_others<'a>(names: &BTreeSet<&'a str>, name: &str) -> &'a str {
    names.get(name).copied().unwrap_or(OTHERS)
}

impl Metrics {
    fn add(&mut self, total: &Total, scenario: &str, mode: &str) {
        let outcome = total.outcome.as_str();
        let add = |series: &mut Series, labels: &[&str], value| {
            *series.entry(labels.iter().map(|label| (*label).to_owned()).collect()).or_default() += value;
        };
        if total.outcome == Outcome::Unfinished {
            return add(&mut self.unfinished, &[scenario], total.runs);
        }
        // Initialize every series with 0: Prometheus sees no increase in a series that starts with its first failure.
        add(&mut self.runs, &[scenario, Outcome::Passed.as_str(), "nobody"], 0);
        for blame in BLAMES.map(|blame| blame.to_string()) {
            add(&mut self.runs, &[scenario, Outcome::Failed.as_str(), &blame], 0);
            add(&mut self.flaky, &[scenario, &blame], 0);
            add(&mut self.lost_ms, &[scenario, &blame], 0);
        }
        add(&mut self.took, &[scenario, outcome], total.runs);
        add(&mut self.took_ms, &[scenario, outcome], total.elapsed_ms);
        let last = self.last.entry(vec![scenario.to_owned(), outcome.to_owned()]).or_default();
        *last = max(*last, u64::try_from(total.last.as_second()).unwrap_or(0));
        if total.outcome != Outcome::Failed {
            return add(&mut self.runs, &[scenario, outcome, "nobody"], total.runs);
        }
        let blame = total.blame.map_or_else(|| "unknown".to_owned(), |blame| blame.to_string());
        add(&mut self.runs, &[scenario, outcome, &blame], total.runs);
        add(&mut self.flaky, &[scenario, &blame], total.flaky);
        add(&mut self.lost_ms, &[scenario, &blame], total.elapsed_ms);
        add(&mut self.failures, &[scenario, mode], total.runs);
    }

    fn render(&self) -> String {
        let mut out = String::new();
        RUNS.write(&mut out, &[("", &self.runs, count)]);
        FLAKY.write(&mut out, &[("", &self.flaky, count)]);
        FAILURES.write(&mut out, &[("", &self.failures, count)]);
        LOST.write(&mut out, &[("", &self.lost_ms, seconds)]);
        DURATION.write(&mut out, &[("_sum", &self.took_ms, seconds), ("_count", &self.took, count)]);
        LAST.write(&mut out, &[("", &self.last, count)]);
        UNFINISHED.write(&mut out, &[("", &self.unfinished, count)]);
        out
    }
}

/// A metric name suffix, its series, and the formatter for their values.
type Part<'a> = (&'a str, &'a Series, fn(u64) -> String);

impl Family {
    /// Writes the metric with its series.
    fn write(&self, out: &mut String, parts: &[Part<'_>]) {
        let Self { name, kind, help, labels } = self;
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for (suffix, series, format_value) in parts {
            for (values, value) in *series {
                let pairs: Vec<String> =
                    labels.iter().zip(values).map(|(label, value)| format!("{label}=\"{}\"", escaped(value))).collect();
                let _ = writeln!(out, "{name}{suffix}{{{}}} {}", pairs.join(","), format_value(*value));
            }
        }
    }
}

fn count(value: u64) -> String {
    value.to_string()
}

fn seconds(ms: u64) -> String {
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

/// Escapes a label's value. It is made printable first, since the format has escapes for these three characters only.
fn escaped(value: &str) -> String {
    printable(value).replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trends::testing::hour;

    fn total(name: &str, outcome: Outcome, runs: u64) -> Total {
        let (first, last) = (hour(1), hour(2));
        let elapsed_ms = runs * 61_500;
        Total { name: name.to_owned(), outcome, blame: None, mode: None, runs, flaky: 0, elapsed_ms, first, last }
    }

    fn failed(name: &str, blame: Blame, mode: &str, runs: u64) -> Total {
        let mode = Some(mode.to_owned()).filter(|mode| !mode.is_empty());
        Total { blame: Some(blame), mode, flaky: 1, ..total(name, Outcome::Failed, runs) }
    }

    #[test]
    fn runs_are_counted_by_what_a_dashboard_asks() {
        let text = metrics(&[
            total("smoke", Outcome::Passed, 40),
            failed("smoke", Blame::Product, "FM-1", 3),
            failed("smoke", Blame::Product, "", 2),
            failed("smoke", Blame::Environment, "FM-5", 1),
            total("smoke", Outcome::Interrupted, 1),
            total("smoke", Outcome::Unfinished, 1),
        ]);
        insta::assert_snapshot!(text);
    }

    #[test]
    fn label_values_are_escaped() {
        let text = metrics(&[total("a\"} 1\nb\\ \u{202e}x", Outcome::Unfinished, 1)]);
        let last = text.lines().last();
        assert_eq!(last, Some(r#"harness_unfinished_runs{scenario="a\"} 1\nb\\ \\u{202e}x"} 1"#));
    }

    #[test]
    fn number_of_series_is_bounded() {
        let mut totals = Vec::new();
        for name in 0..120 {
            let name = format!("s{name:03}");
            totals.push(total(&name, Outcome::Passed, 1));
            totals.extend((0..30).map(|mode| failed(&name, Blame::Product, &format!("M-{mode}"), 1)));
        }
        let text = metrics(&totals);
        let series: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert!(series.len() < 5000, "{}", series.len());
        assert!(series.contains(&r#"harness_runs_total{scenario="(others)",outcome="passed",blame="nobody"} 20"#));
        assert!(series.contains(&r#"harness_failures_total{scenario="s000",mode="(others)"} 10"#));
        // A name that comes later does not displace another.
        let before: BTreeSet<&str> =
            series.iter().filter_map(|line| line.rsplit_once(' ')).map(|(name, _)| name).collect();
        totals.insert(0, Total { first: hour(9), ..total("a-new-one", Outcome::Passed, 1) });
        let after = metrics(&totals);
        let after = after.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
        assert_eq!(after.map(|(name, _)| name).collect::<BTreeSet<_>>(), before);
    }
}
