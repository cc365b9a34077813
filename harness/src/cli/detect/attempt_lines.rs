//! The progress output of a campaign: one line per finished attempt.

use history::campaign::{AttemptResult, End, Try};
use record::recording::StateChoice;
use support::text::{count_of, human_ms, millis};

use crate::cli::{plain, print};
use runner::attempts::{TryEnded, time_left};

/// Prints a line for each attempt as it finishes.
pub(super) struct AttemptLines {
    /// Whether the lines go to standard error, because standard output is reserved for the report.
    to_stderr: bool,
    parallel: usize,
    expected: Expected,
}

/// How many attempts there will be.
pub(super) enum Expected {
    /// Exactly this many.
    All(usize),
    /// As many as needed, which is this many if none fails.
    WithoutFailure(u64),
    /// One for each of the states that are tried, of those that were found.
    States { tried: usize, found: usize },
}

/// Prints a line of progress. `to_stderr` is set if standard output is reserved for the report.
pub(super) fn print_progress(to_stderr: bool, text: &str) {
    if to_stderr {
        // Standard error may be closed; only the report matters.
        let text = plain(&format!("{text}\n"));
        let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
    } else {
        print(&format!("{text}\n"));
    }
}

impl AttemptLines {
    pub(super) fn new(to_stderr: bool, parallel: u32, title: &str, expected: Expected) -> Self {
        let until = match expected {
            Expected::All(1) => "1 attempt".to_owned(),
            Expected::All(count) => format!("{count} attempts"),
            Expected::States { tried, found } => format!("trying {tried} of {}", count_of(found, "state")),
            Expected::WithoutFailure(passes) => {
                format!("running until conclusive: {passes} attempts without a failure, or two early failures")
            }
        };
        let this = Self { to_stderr, parallel: parallel as usize, expected };
        this.line(&format!("{title}: {until}"));
        this
    }

    /// For attempts that are made before their number is known.
    pub(super) fn untitled(to_stderr: bool) -> Self {
        Self { to_stderr, parallel: 1, expected: Expected::All(0) }
    }

    fn line(&self, text: &str) {
        print_progress(self.to_stderr, text);
    }

    pub(super) fn print_try(&self, try_ended: &TryEnded<'_>) {
        let TryEnded { unit, ended: one, results, again } = try_ended;
        let with_this_k3s = results.iter().flat_map(|result| &result.tries).filter(|other| other.k3s == one.k3s);
        if let (Some(k3s), 1) = (&one.k3s, with_this_k3s.count()) {
            self.line(&format!("  k3s: {k3s}"));
        }
        let counted: Vec<bool> = results.iter().filter_map(AttemptResult::failed).collect();
        let runs = counted.len();
        let failures = counted.iter().filter(|failed| **failed).count();
        let left = match self.expected {
            Expected::All(count) | Expected::States { tried: count, .. } => {
                count.saturating_sub(runs + results.iter().filter(|one| one.is_missed()).count())
            }
            Expected::WithoutFailure(passes) if failures == 0 => {
                usize::try_from(passes).unwrap_or(usize::MAX).saturating_sub(runs)
            }
            // After a failure, the number of remaining attempts is unknown.
            Expected::WithoutFailure(_) => 0,
        };
        let states_left = match self.expected {
            Expected::States { .. } => format!(", {left} to go"),
            _ => String::new(),
        };
        let left = time_left(results, left, self.parallel).filter(|left| !left.is_zero());
        let left = left.map_or_else(String::new, |left| format!("; about {} left", human_ms(millis(left))));
        let so_far =
            if runs == 0 { String::new() } else { format!("  ({failures} of {runs} failed{states_left}{left})") };

        let time = human_ms(one.elapsed_ms);
        let moment = one.moment.as_ref().map_or_else(String::new, |sample| {
            let option = if sample.is_duration { "for" } else { "after" };
            format!("fault {option} {}: ", human_ms(sample.after_ms))
        });
        let order = one.state.as_ref().and_then(|tried| tried.state.order);
        let order = order.map_or_else(String::new, |order| format!(" ({order})"));
        let state = match &unit.state {
            Some(StateChoice::Boot { number, .. }) => format!("state {number}{order}: "),
            _ => String::new(),
        };
        let outcome = outcome(one, *again);
        self.line(&format!("  attempt {:>3}  {time:>12}  {state}{moment}{outcome}{so_far}", unit.number));
    }
}

/// `passed`, `FAILED FM-1 …`, `set aside: …`, `set aside, will be rerun: …`.
fn outcome(one: &Try, again: bool) -> String {
    match one.end {
        End::Passed => "passed".to_owned(),
        End::Missed => "missed: the fault tested nothing".to_owned(),
        End::Failed => format!("FAILED {}", one.cause_after_fault().unwrap_or(&one.words)),
        End::SetAside if again => format!("set aside, will be rerun: {}", one.words),
        End::SetAside => format!("set aside: {}", one.words),
        End::Interrupted => "interrupted".to_owned(),
    }
}
