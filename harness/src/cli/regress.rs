//! `harness regress`: shows what fails more often than before, and since which commit.

use history::trends::Windows;
use jiff::Timestamp;
use model::config::{Age, Rate};
use record::error::CommandError;
use record::exit;

use crate::cli::common::test_filter::{TestFilter, project_with_quarantine};
use crate::cli::{Global, print, print_value};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness regress --branch main
    harness regress --baseline 14d --sample 2d --least-effect 0.1
    harness regress --scenario bonding-vlans --json

Exit codes:
    0  no regression was detected
    1  a test regressed and is not quarantined
    5  there are no runs to compare")]
pub(super) struct Args {
    /// How far back the baseline goes, counted from the start of the sample
    #[arg(long, value_name = "AGE", default_value = "14d")]
    baseline: Age,
    /// How far back the sample goes
    #[arg(long, value_name = "AGE", default_value = "2d")]
    sample: Age,
    /// The smallest difference between rates that matters
    #[arg(long, value_name = "RATE", default_value = "0.05")]
    least_effect: Rate,
    /// Required confidence: with 0.95, at most one report in 20 names a test that did not get worse
    #[arg(long, value_name = "RATE", default_value = "0.95", value_parser = confidence)]
    confidence: f64,
    #[command(flatten)]
    which: TestFilter,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A confidence that [`support::stats::Threshold`] accepts, for clap.
fn confidence(text: &str) -> Result<f64, String> {
    let parsed = text.parse().ok().filter(|confidence| (0.6..=0.9999).contains(confidence));
    parsed.ok_or_else(|| "expected a rate from 0.6 to 0.9999".to_owned())
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let Args { baseline, sample, least_effect, confidence, which, json } = args;
    let windows = Windows { now: Timestamp::now(), sample, baseline, confidence, least_effect };
    let project = project_with_quarantine()?;
    let points = which.points(global, windows.since())?;
    let regressions = history::trends::regress(&points, &windows, &project.config().quarantine);
    if json {
        print_value(&regressions)?
    } else {
        print(&regressions.render())
    }
    Ok(match (regressions.is_worse(), regressions.is_known()) {
        (true, _) => 1,
        (false, true) => 0,
        (false, false) => exit::UNKNOWN,
    })
}
