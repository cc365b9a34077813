//! A test's latest runs, for the report of one of them.

use crate::{Listed, Outcome};
use record::stored_run::blames_test;
use report::{Recent, RecentRun};
use support::stats::Tally;

use crate::trends::number_format;

/// Summarises the latest runs of a test. They must be ordered as by [`crate::Store::runs`], with the reported run
/// first. `branch` is the branch they were selected by, if any. Returns `None` for a single run, which has no history
/// to show.
#[must_use]
pub fn recent(runs: &[Listed], branch: Option<&str>) -> Option<Recent> {
    if runs.len() < 2 {
        return None;
    }
    let (mut passes, mut others) = (Tally::default(), 0);
    for Listed { run, .. } in runs {
        match run.outcome {
            Outcome::Passed => passes.observe(true),
            Outcome::Failed if blames_test(run.blame) => passes.observe(false),
            Outcome::Failed => others += 1,
            Outcome::Interrupted | Outcome::Unfinished => {}
        }
    }
    let on = branch.map_or_else(String::new, |branch| format!(" on {branch}"));
    let passed = match passes.runs {
        0 => "none produced a test result".to_owned(),
        _ => format!("{} passed, {}", number_format::of(passes), number_format::rate(passes)),
    };
    let more = match others {
        0 => String::new(),
        _ => format!("; {others} more failed because of the environment or the harness"),
    };
    let outcomes: Vec<Outcome> = runs.iter().map(|listed| listed.run.outcome).collect();
    let neither = without_result(&outcomes);
    let one = |Listed { run, flaky }: &Listed| RecentRun {
        id: run.id.clone(),
        started: run.started,
        outcome: run.outcome,
        blame: run.blame.map(|blame| blame.to_string()),
        mode: run.mode.clone(),
        step: run.step_at_fault().map(str::to_owned),
        flaky: *flaky,
    };
    Some(Recent {
        summary: format!("The last {} runs{on}: {passed}{more}{neither}.", runs.len()),
        runs: runs.iter().rev().map(one).collect(),
    })
}

/// The part of the summary about interrupted and unfinished runs. `outcomes` begins with the reported run. If that run
/// has no result, the text says so, so that the rate of the others is not mistaken for its result.
fn without_result(outcomes: &[Outcome]) -> String {
    let has_no_result = |outcome: &&Outcome| matches!(outcome, Outcome::Interrupted | Outcome::Unfinished);
    match (outcomes.iter().filter(has_no_result).count(), outcomes.first().as_ref().is_some_and(has_no_result)) {
        (0, _) => String::new(),
        (1, true) => "; this run has no result".to_owned(),
        (1, false) => "; 1 has no result".to_owned(),
        (more, _) => format!("; {more} have no result"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_was_interrupted_has_neither_passed_nor_failed() {
        use Outcome::{Failed, Interrupted, Passed, Unfinished};
        assert_eq!(without_result(&[Interrupted, Passed]), "; this run has no result");
        assert_eq!(without_result(&[Passed, Interrupted, Failed]), "; 1 has no result");
        assert_eq!(without_result(&[Unfinished, Interrupted, Passed]), "; 2 have no result");
        assert_eq!(without_result(&[Passed, Failed]), "");
    }
}
