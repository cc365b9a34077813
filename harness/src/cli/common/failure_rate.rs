//! Computes how often a run's test fails, from the runs of the same sources in the history. The conclusion is the one
//! that `harness detect` would reach from those runs.

use std::collections::HashSet;

use history::campaign::{AttemptResult, Conclusion, End, Goal, PlannedAttempt, Rules, Try, conclude};
use history::{Filter, IndexedRun, Outcome};
use record::error::CommandError;
use record::exit::Blame;
use record::origin::TestKind;
use support::stats::SeverityLimits;

use crate::cli::Global;
use crate::cli::common::open_history::with_history;

/// Limit on the runs that are read.
const RUNS_MAX: usize = 1000;

/// Returns a key that is equal for runs of the same test, the same k3s and the same sources.
pub(in crate::cli) fn tested(run: &IndexedRun) -> String {
    let sources = run.origin.sources.clone().unwrap_or_default();
    let tested = [&run.tested.digest, &run.tested.k3s_sha256, &sources.commit, &sources.changes.unwrap_or_default()];
    tested.map(String::as_str).join(" ")
}

/// Converts a run to a try of its test. Returns `None` for an interrupted run.
pub(in crate::cli) fn try_of(run: &IndexedRun) -> Option<Try> {
    let end = match run.outcome {
        Outcome::Passed | Outcome::Failed if run.details.missed => End::Missed,
        Outcome::Passed => End::Passed,
        // As in a campaign on one machine, a run without a verdict says nothing about its test.
        Outcome::Unfinished => End::SetAside,
        Outcome::Failed => End::of(Some(run.blame.unwrap_or(Blame::Product))),
        Outcome::Interrupted => return None,
    };
    // As in a campaign, step failures are grouped by the step's message rather than by failure mode.
    let is_of_step = run.step_at_fault().is_some();
    let finding = run.details.finding.clone().filter(|_| !is_of_step);
    Some(Try {
        run: Some(run.id.clone()),
        end,
        mode: run.mode.clone().filter(|_| !is_of_step),
        k3s: (run.tested.kind == TestKind::Scenario).then(|| run.k3s.clone()),
        words: finding.unwrap_or_else(|| run.details.headline.clone()),
        elapsed_ms: run.elapsed_ms.unwrap_or_default(),
        moment: run.details.moment.clone(),
        state: run.details.state.clone(),
    })
}

/// Computes how often the test of run `id` fails. Returns `None` if that is the test's only run, or if the run is not
/// in this history.
pub(in crate::cli) fn how_often(
    global: &Global,
    id: &str,
    severity: SeverityLimits,
) -> Result<Option<Conclusion>, CommandError> {
    let runs_and_name = with_history(global, |store| {
        let this = match store.run(id) {
            Err(history::Error::NoSuchRun(_)) => return Ok(None),
            found => found?.run,
        };
        let same = Filter { same_as: Some(this.id.clone()), ..Filter::default() };
        Ok(Some((store.runs(&same, RUNS_MAX)?, this.name)))
    })?;
    let Some((same, name)) = runs_and_name else { return Ok(None) };
    let same = representative(same.into_iter().rev().map(|listed| listed.run).collect());
    Ok(conclude_from_tries(&name, same.iter().filter_map(try_of), severity))
}

/// Drops the runs that started before the first attempt of any campaign. A campaign is often started only because such
/// a run failed, so counting that run would bias the rate upwards.
fn representative(runs: Vec<IndexedRun>) -> Vec<IndexedRun> {
    let attempts = || runs.iter().filter_map(|run| Some((run.attempt.as_ref()?, run.started)));
    // `harness run --reruns` only repeats attempt 1, so it does not count as a campaign.
    let campaigns: HashSet<&str> =
        attempts().filter(|(attempt, _)| attempt.number > 1).map(|(attempt, _)| attempt.campaign.as_str()).collect();
    let of_campaigns = attempts().filter(|(attempt, _)| campaigns.contains(attempt.campaign.as_str()));
    let Some(first) = of_campaigns.map(|(_, started)| started).min() else { return runs };
    runs.into_iter().filter(|run| run.started >= first).collect()
}

fn conclude_from_tries(name: &str, tries: impl Iterator<Item = Try>, severity: SeverityLimits) -> Option<Conclusion> {
    let unit = |number| PlannedAttempt { test: name.to_owned(), number, seed: 0, position_ppm: None, state: None };
    let results: Vec<AttemptResult> =
        (1..).zip(tries).map(|(n, one)| AttemptResult { unit: unit(n), tries: vec![one] }).collect();
    let runs = u32::try_from(results.len()).unwrap_or(u32::MAX);
    (runs > 1).then(|| conclude(name, &results, &Rules { goal: Goal::Runs(runs), reruns_max: 0, severity }))
}

#[cfg(test)]
mod tests {
    use record::origin::Attempt;

    use super::*;

    fn run(blame: &str) -> IndexedRun {
        serde_json::from_value(serde_json::json!({
            "id": "r1", "record": "d", "started": "2026-12-17T18:27:12Z", "outcome": "failed", "name": "smoke",
            "tested": record::origin::Tested::default(), "k3s": "k", "origin": record::origin::Origin::default(),
            "blame": blame, "mode": "FM-1", "phase": "step the app answers", "bytes": 1,
            "details": {"headline": "the app said no", "finding": "FM-1 etcd loses quorum"},
        }))
        .unwrap()
    }

    #[test]
    fn the_run_that_prompted_a_campaign_is_not_counted() {
        let at = |minute: u32, run: IndexedRun| IndexedRun {
            started: format!("2026-12-17T18:{minute:02}:00Z").parse().unwrap(),
            ..run
        };
        let attempt = |campaign: &str, number, outcome| {
            let campaign = campaign.to_owned();
            IndexedRun { attempt: Some(Attempt { campaign, number, ..Attempt::default() }), outcome, ..run("product") }
        };
        let rate = |first: IndexedRun, others: u32, later: &[IndexedRun]| {
            let others = (1..=others).map(|number| attempt("again", number, Outcome::Passed));
            let runs = [first].into_iter().chain(others).chain(later.iter().cloned());
            let runs = representative((0..).zip(runs).map(|(minute, run)| at(minute, run)).collect());
            let tally =
                conclude_from_tries("smoke", runs.iter().filter_map(try_of), SeverityLimits::default()).unwrap().tally;
            (tally.failures, tally.runs)
        };
        assert_eq!(rate(run("product"), 5, &[]), (0, 5));
        let reruns = attempt("reruns", 1, Outcome::Failed);
        assert_eq!(rate(reruns.clone(), 5, &[]), (0, 5), "`run --reruns` measures nothing");
        assert_eq!(rate(run("product"), 1, &[]), (1, 2));
        assert_eq!(
            rate(run("product"), 5, &[run("product"), reruns]),
            (2, 7),
            "what failed later is no reason for them"
        );
    }

    #[test]
    fn a_step_at_fault_is_reported_with_its_own_message() {
        let mode_and_message = |blame: &str| {
            let one_try = try_of(&run(blame)).unwrap();
            assert_eq!(one_try.k3s.as_deref(), Some("k"));
            (one_try.mode, one_try.words)
        };
        assert_eq!(mode_and_message("product"), (None, "the app said no".to_owned()));
        assert_eq!(mode_and_message("environment"), (Some("FM-1".to_owned()), "FM-1 etcd loses quorum".to_owned()));
    }

    #[test]
    fn several_runs_say_how_often_and_one_says_nothing() {
        let one = |end| Try {
            run: Some("r1".to_owned()),
            end,
            mode: None,
            k3s: Some("k3s v1".to_owned()),
            words: "k3s left".to_owned(),
            elapsed_ms: 1,
            moment: None,
            state: None,
        };
        let of =
            |ends: &[End]| conclude_from_tries("smoke", ends.iter().map(|end| one(*end)), SeverityLimits::default());
        assert!(of(&[End::Failed]).is_none());
        let rate = of(&[End::Failed, End::Passed, End::Failed, End::SetAside]).unwrap();
        insta::assert_snapshot!(rate.render(), @r"
        smoke: flaky: 2 of 3 runs failed; the true rate is 9.4 to 99 % (95 % confidence)
          k3s: k3s v1
          severity: high
          failed 2 times: k3s left (attempts 1, 3; harness show r1)
          set aside once: k3s left (attempt 4; harness show r1)
          1 attempt produced no test result
        ");
    }
}
