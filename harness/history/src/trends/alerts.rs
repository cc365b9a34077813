//! Checks the history against the alert rules in `harness.yaml`: all rules for a scheduled job (`harness check`), or
//! only the new alerts for a test right after it has run.

use crate::{FailedRun, Point};
use jiff::Timestamp;
use model::config::{Check, Quarantine, Rate};
use record::origin::scenario_of;
use serde::Serialize;
use support::stats::Tally;
use support::text::{count_of, percent};

use crate::trends::cause::{is_of_test, mode_of};
use crate::trends::number_format;
use crate::trends::outage::Outage;
use crate::trends::regress::day_of;
use crate::trends::runs::{ComparableRuns, Inputs, Runs};

/// The name of the only rule that can be checked without any runs.
const QUARANTINE_RULE: &str = "quarantine_days";

/// The result of checking all rules.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Checked {
    pub schema_version: u32,
    pub rules: Check,
    /// Runs of the window that passed or failed.
    pub runs: u64,
    /// The result of each rule.
    pub judged: Vec<RuleResult>,
    /// Outages in the window.
    pub outages: Vec<Outage>,
}

/// The result of one rule.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RuleResult {
    /// The rule, as in `harness.yaml`.
    pub rule: &'static str,
    /// A description of what it allows.
    pub allows: String,
    /// The violations of the rule; empty if it holds.
    pub alerts: Vec<Alert>,
    /// Remarks that are worth knowing but do not break the rule.
    pub notes: Vec<String>,
}

/// One reason why a rule is broken.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Alert {
    /// The test, if the rule is about single tests.
    pub test: Option<String>,
    /// The k3s and image of its runs, if the test was run with several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<Inputs>,
    /// The runs that count and their failures, if the rule limits a rate.
    pub tally: Option<Tally>,
    /// The alert in one sentence.
    pub text: String,
}

/// A rule that limits a failure rate.
struct RateRule {
    name: &'static str,
    limit: Option<Rate>,
    /// A description of the failures that count, worded to follow "runs fail".
    of: &'static str,
    /// Whether a failure counts towards the rate.
    counts: fn(&FailedRun) -> bool,
    is_of_test: bool,
}

/// Checks the runs, which must be in chronological order, and the quarantine against the rules.
#[must_use]
pub fn check(points: &[Point], rules: &Check, quarantine: &[Quarantine], now: Timestamp) -> Checked {
    let Runs { tests, outages: found } = Runs::sort(points);
    let tests: Vec<ComparableRuns<'_>> = ComparableRuns::all(tests).collect();
    let rates = [
        RateRule {
            name: "max_failure_rate",
            limit: rules.max_failure_rate,
            of: "because of the product or the scenario",
            counts: is_of_test,
            is_of_test: true,
        },
        RateRule {
            name: "max_flaky_rate",
            limit: rules.max_flaky_rate,
            of: "on a revision that also passed",
            counts: |failure| is_of_test(failure) && failure.flaky,
            is_of_test: true,
        },
        RateRule {
            name: "max_environment_rate",
            limit: rules.max_environment_rate,
            of: "because of the environment or the harness",
            counts: |failure| !is_of_test(failure),
            is_of_test: false,
        },
    ];
    let in_force: Vec<&Quarantine> = quarantine.iter().filter(|entry| !entry.is_expired(day_of(now))).collect();
    let mut judged: Vec<RuleResult> =
        rates.iter().filter_map(|rule| Some(rule.judge(rule.limit?, &tests, &in_force, rules.min_runs))).collect();
    judged.extend(rules.max_outages.map(|max| check_outages(&found, max)));
    judged.extend(rules.quarantine_days.map(|days| check_quarantine_expiry(quarantine, days, now)));
    Checked { schema_version: 1, rules: *rules, runs: points.len() as u64, judged, outages: found }
}

impl RateRule {
    fn judge(
        &self,
        limit: Rate,
        tests: &[ComparableRuns<'_>],
        quarantine: &[&Quarantine],
        min_runs: u32,
    ) -> RuleResult {
        let allows = format!("at most {} of a test's runs fail {}", percent(limit.get()), self.of);
        let mut judged = RuleResult { rule: self.name, allows, alerts: Vec::new(), notes: Vec::new() };
        for comparable in tests {
            let title = comparable.title();
            let is_over = |tally: Tally| tally.rate().is_some_and(|rate| rate > limit.get());
            let (tally, excused) = self.tally(comparable, quarantine, false);
            // An outage must not hide failures of the test itself, so the rate is also computed with the runs during
            // outages.
            let (with_outages, _) = self.tally(comparable, quarantine, true);
            let only_with_outages = self.is_of_test && !is_over(tally) && is_over(with_outages);
            let tally = if only_with_outages { with_outages } else { tally };
            if !is_over(tally) {
                let all = Tally { failures: tally.failures + excused, ..tally };
                if is_over(all) {
                    judged.notes.push(format!(
                        "{title} would exceed the limit without its quarantine: {}",
                        number_format::of(all)
                    ));
                }
                continue;
            }
            let (of, rate) = (number_format::of(tally), number_format::rate(tally));
            if tally.runs < u64::from(min_runs) {
                judged.notes.push(format!("{title} exceeds the limit, but has too few runs to judge: {of}"));
                continue;
            }
            let outage =
                if only_with_outages { "; includes runs during an outage, which may be the cause" } else { "" };
            let text = format!("{title}: {of} runs failed {}, {rate}{outage}", self.of);
            let (test, inputs) = (Some(comparable.name.to_owned()), comparable.inputs.clone());
            judged.alerts.push(Alert { test, inputs, tally: Some(tally), text });
        }
        judged
    }

    /// Counts the runs and failures that matter for this rule; also returns how many failures the quarantine excuses.
    fn tally(&self, comparable: &ComparableRuns<'_>, quarantine: &[&Quarantine], with_outages: bool) -> (Tally, u64) {
        let ComparableRuns { name, test, .. } = comparable;
        let (mut tally, mut excused) = (Tally::default(), 0);
        let in_outages = test.in_outages.all.iter().filter(|_| with_outages);
        for failure in test.runs.all.iter().chain(in_outages).map(|run| run.failure.as_deref()) {
            let Some(failure) = failure else {
                tally.observe(false);
                continue;
            };
            if self.is_of_test && !is_of_test(failure) {
                continue;
            }
            let names = |entry: &&Quarantine| entry.covers(scenario_of(name), mode_of(failure), is_of_test(failure));
            let failed = (self.counts)(failure);
            let is_excused = failed && quarantine.iter().any(names);
            excused += u64::from(is_excused);
            tally.observe(failed && !is_excused);
        }
        (tally, excused)
    }
}

fn check_outages(found: &[Outage], max: u32) -> RuleResult {
    let text = |outage: &Outage| number_format::outages(std::slice::from_ref(outage)).trim_end().to_owned();
    let alert = |outage: &Outage| Alert { test: None, inputs: None, tally: None, text: text(outage) };
    let is_broken = found.len() as u64 > u64::from(max);
    RuleResult {
        rule: "max_outages",
        allows: format!("at most {}", count_of(max, "outage")),
        alerts: if is_broken { found.iter().map(alert).collect() } else { Vec::new() },
        notes: Vec::new(),
    }
}

fn check_quarantine_expiry(quarantine: &[Quarantine], days: u16, now: Timestamp) -> RuleResult {
    let today = day_of(now);
    let alert = |entry: &Quarantine| {
        let left = today.until(entry.expires).map_or(0, |span| span.get_days());
        let Quarantine { expires, owner, tracker, .. } = entry;
        let when = if left < 0 {
            format!("expired on {expires} and now fails its runs")
        } else {
            format!("expires on {expires}")
        };
        (left <= i32::from(days)).then(|| Alert {
            test: Some(entry.name().to_owned()),
            inputs: None,
            tally: None,
            text: format!("the quarantine of {} {when}: {owner}, {tracker}", entry.label()),
        })
    };
    RuleResult {
        rule: QUARANTINE_RULE,
        allows: format!("no quarantine expires within {}", count_of(days, "day")),
        alerts: quarantine.iter().filter_map(alert).collect(),
        notes: Vec::new(),
    }
}

impl Checked {
    /// Whether a rule is broken.
    #[must_use]
    pub fn is_alert(&self) -> bool {
        self.judged.iter().any(|judged| !judged.alerts.is_empty())
    }

    /// Whether the result is meaningful. Rates and outages cannot be checked without runs.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.runs > 0 || self.judged.iter().all(|judged| judged.rule == QUARANTINE_RULE)
    }

    #[must_use]
    pub fn render(&self) -> String {
        let mut out = format!("last {}: {}\n", self.rules.window, count_of(self.runs, "run"));
        for RuleResult { rule, allows, alerts, notes } in &self.judged {
            let word = match (alerts.is_empty(), self.runs > 0 || *rule == QUARANTINE_RULE) {
                (false, _) => "BROKEN",
                (true, false) => "?     ",
                (true, true) => "ok    ",
            };
            out.push_str(&format!("{word} {allows}\n"));
            for line in alerts.iter().flat_map(|alert| alert.text.lines()).chain(notes.iter().map(String::as_str)) {
                out.push_str(&format!("       {line}\n"));
            }
        }
        if self.rules.max_outages.is_none() {
            out.push_str(&number_format::outages(&self.outages));
        }
        if !self.is_known() {
            out.push_str("inconclusive: there are no runs\n");
        }
        out
    }
}

/// A test's latest run.
#[derive(Debug, Clone, Copy)]
pub struct LatestRun<'a> {
    pub test: &'a str,
    pub at: Timestamp,
    /// When the test's previous run began, on any branch.
    pub before: Option<Timestamp>,
    /// Whether this run or the one before it failed.
    pub failed: bool,
}

/// Returns the new alerts for the test, one sentence each. An upcoming quarantine expiry is reported once, after the
/// first run that is close enough to it. A rate is reported only if this run or the previous one failed: two passes in
/// a row cannot have raised it.
#[must_use]
pub fn new_alerts(points: &[Point], rules: &Check, quarantine: &[Quarantine], latest: &LatestRun<'_>) -> Vec<String> {
    let alerts = |points: &[Point], at| -> Vec<Alert> {
        let judged = check(points, rules, quarantine, at).judged.into_iter().flat_map(|judged| judged.alerts);
        // Rate alerts name the test, while quarantine alerts name the scenario.
        let name = |alert: &Alert| if alert.tally.is_some() { latest.test } else { scenario_of(latest.test) };
        judged.filter(|alert| alert.test.as_deref() == Some(name(alert))).collect()
    };
    let earlier_alerts = latest.before.map_or_else(Vec::new, |before| alerts(&[], before));
    let is_news = |alert: &Alert| if alert.tally.is_some() { latest.failed } else { !earlier_alerts.contains(alert) };
    alerts(points, latest.at).into_iter().filter(is_news).map(|alert| alert.text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trends::testing::{hour, of_product, passed};

    const SMOKE: LatestRun<'_> = LatestRun { test: "smoke", at: Timestamp::UNIX_EPOCH, before: None, failed: false };

    #[test]
    fn quarantine_expiry_is_reported_once() {
        let entry = |scenario: &str| Quarantine {
            scenario: Some(scenario.to_owned()),
            test: None,
            mode: None,
            owner: "anna".to_owned(),
            reason: "slow disks".to_owned(),
            tracker: "#7".to_owned(),
            expires: "2026-12-10".parse().unwrap(),
        };
        let rules = Check { quarantine_days: Some(3), ..Check::default() };
        let alerts = |before: Option<i64>, at: i64| {
            let latest = LatestRun { at: hour(at), before: before.map(hour), ..SMOKE };
            new_alerts(&[], &rules, &[entry("smoke"), entry("simple")], &latest)
        };
        let ends = ["the quarantine of smoke expires on 2026-12-10: anna, #7"];
        let day = |day: i64| (day - 1) * 24;
        assert_eq!(alerts(Some(day(5)), day(6)), [""; 0]);
        assert_eq!(alerts(Some(day(6)), day(7)), ends);
        assert_eq!(alerts(Some(day(7)), day(8)), [""; 0]);
        assert_eq!(alerts(None, day(8)), ends);
        let only_some_steps = LatestRun { test: "smoke, steps until 3", at: hour(day(7)), ..SMOKE };
        assert_eq!(new_alerts(&[], &rules, &[entry("smoke")], &only_some_steps), ends);
    }

    #[test]
    fn rate_is_reported_only_after_a_failure() {
        let points: Vec<Point> =
            (0..20).map(|at| if at % 4 == 0 { of_product(at, "FM-1") } else { passed(at) }).collect();
        let rules = |rate: f64| Check { max_flaky_rate: rate.try_into().ok(), ..Check::default() };
        let alerts =
            |rate, failed| new_alerts(&points, &rules(rate), &[], &LatestRun { at: hour(20), failed, ..SMOKE });
        let [alert] = &alerts(0.2, true)[..] else { panic!("{:?}", alerts(0.2, true)) };
        assert!(alert.starts_with("smoke: 5 of 20 runs failed on a revision that also passed"), "{alert}");
        assert_eq!((alerts(0.2, false).len(), alerts(0.3, true).len()), (0, 0));
    }
}
