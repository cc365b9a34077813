//! Formats numbers and times for reports.

use std::fmt::Write as _;

use jiff::Timestamp;
use support::stats::{Interval, Tally, Trend};
use support::text::{count_of, percent};

use crate::trends::CONFIDENCE;
use crate::trends::outage::Outage;

/// The number of characters shown of a commit hash.
const COMMIT_CHARS: usize = 10;
/// Maximum number of outages listed individually.
const OUTAGES_SHOWN: usize = 10;

/// `17 Dec`. All times here are in UTC.
pub(crate) fn day(time: Timestamp) -> String {
    time.strftime("%-d %b").to_string()
}

/// `17 Dec 02:10`.
pub(crate) fn minute(time: Timestamp) -> String {
    time.strftime("%-d %b %H:%M").to_string()
}

/// `4 min`, `3 h 20 min`.
pub(crate) fn minutes(ms: u64) -> String {
    let minutes = (ms + 30_000) / 60_000;
    if minutes < 60 { format!("{minutes} min") } else { format!("{} h {:02} min", minutes / 60, minutes % 60) }
}

/// `2.6 to 13 %`.
pub(crate) fn interval(of: Interval) -> String {
    format!("{} to {}", percent(of.low).trim_end_matches(" %"), percent(of.high))
}

/// `5 of 84`.
pub(crate) fn of(tally: Tally) -> String {
    format!("{} of {}", tally.failures, tally.runs)
}

/// `6 % (2.6 to 13 %)`; empty without runs.
pub(crate) fn rate(tally: Tally) -> String {
    tally.rate().map_or_else(String::new, |rate| format!("{} ({})", percent(rate), interval(tally.wilson(CONFIDENCE))))
}

pub(crate) fn commit(commit: &str) -> String {
    commit.chars().take(COMMIT_CHARS).collect()
}

pub(crate) fn trend(trend: Trend) -> &'static str {
    match trend {
        Trend::Worse => "more often lately",
        Trend::Better => "less often lately",
        Trend::NoEvidence => "",
    }
}

/// Formats rows as aligned columns, each line indented by `indent` spaces.
pub(crate) fn table<const COLUMNS: usize>(indent: usize, rows: &[[String; COLUMNS]]) -> String {
    let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
    let widths: [usize; COLUMNS] = std::array::from_fn(width);
    let line = |row: &[String; COLUMNS]| {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{:indent$}{}\n", "", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Formats one line per outage, followed by one for each of the tests' own failures during it.
pub(crate) fn outages(outages: &[Outage]) -> String {
    let mut out = String::new();
    for outage in outages.iter().rev().take(OUTAGES_SHOWN) {
        let Outage { runs, environment, harness, .. } = outage;
        let (first, last, lost) = (minute(outage.first), minute(outage.last), minutes(outage.lost_ms));
        let place = outage.runner.as_ref().map_or_else(String::new, |runner| format!(" on {runner}"));
        let who = match (environment, harness) {
            (_, 0) => "the environment".to_owned(),
            (0, _) => "the harness".to_owned(),
            _ => format!("the environment ({environment}) or the harness ({harness})"),
        };
        let failed = environment + harness;
        let _ = writeln!(
            out,
            "outage {first} to {last}{place}: {failed} of {runs} runs failed because of {who}, {lost} lost"
        );
        for one in &outage.meanwhile {
            let (times, run) = (count_of(one.failures, "time"), &one.run);
            let _ = writeln!(
                out,
                "  not explained by the outage: {} ({}), {times}: harness show {run}",
                one.test, one.cause
            );
        }
    }
    if outages.len() > OUTAGES_SHOWN {
        let _ = writeln!(out, "and {} earlier", count_of(outages.len() - OUTAGES_SHOWN, "outage"));
    }
    if !outages.is_empty() {
        out.push_str("runs during outages are excluded from all rates\n");
    }
    out
}
