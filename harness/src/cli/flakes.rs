//! `harness flakes`: shows how often each test fails, and why.

use jiff::Timestamp;
use model::config::Age;
use record::error::CommandError;

use crate::cli::common::test_filter::TestFilter;
use crate::cli::{Global, print, print_value};

/// `harness flakes`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness flakes
    harness flakes --since 90d --scenario bonding-vlans --branch main
    harness flakes --json

A run is flaky if it failed where the same test of the same sources also passed. What the environment or the harness is to
blame for enters no rate of the test's own, and an outage enters none at all.")]
pub(super) struct Args {
    /// How far to look back: 30d, 12h, 4w
    #[arg(long, value_name = "AGE", default_value = "30d")]
    since: Age,
    #[command(flatten)]
    which: TestFilter,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let since = args.since.before(Timestamp::now());
    let flakes = history::trends::flakes(&args.which.points(global, since)?, since);
    if args.json {
        print_value(&flakes)?
    } else {
        print(&flakes.render())
    }
    Ok(0)
}
