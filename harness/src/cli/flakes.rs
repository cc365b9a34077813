//! `harness flakes`: shows how often each test fails, and why.

use jiff::Timestamp;
use model::config::Age;
use record::error::CommandError;

use crate::cli::common::test_filter::TestFilter;
use crate::cli::{Global, print, print_value};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness flakes
    harness flakes --since 90d --scenario bonding-vlans --branch main
    harness flakes --json

A run is flaky if it failed and the same test also passed on the same revision. Environment and harness failures do not
count towards a test's own rates. Outages do not count towards any rate.")]
pub(super) struct Args {
    /// How far to look back, such as 30d, 12h or 4w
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
