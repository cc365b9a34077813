//! `harness history page`: the history as one HTML file.

use camino::Utf8PathBuf;
use history::Series;
use history::trends::Durations;
use jiff::Timestamp;
use model::config::Age;
use record::error::CommandError;

use crate::cli::Global;
use crate::cli::common::open_history::with_history;
use crate::cli::common::redaction::plain;
use crate::cli::common::test_filter::TestFilter;
use crate::cli::common::unknown_names;
use crate::cli::report::deliver;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// How far to look back, such as 90d, 12h or 4w
    #[arg(long, value_name = "AGE", default_value = "90d")]
    since: Age,
    #[command(flatten)]
    which: TestFilter,
    /// Write to this file instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<Utf8PathBuf>,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let now = Timestamp::now();
    let series: Series = args.which.series(args.since.before(now));
    let (points, durations) = with_history(global, |store| {
        let points = store.points(&series)?;
        let mut durations = Durations::over(&points, now);
        store.phases(&series, |test, started, phases| durations.add(test, started, phases))?;
        Ok((points, durations))
    })?;
    if points.is_empty() {
        unknown_names::warn(global, &series);
    }
    let page = history::trends::page(&points, &durations, &series, now);
    deliver(&plain(&page), args.out.as_deref())?;
    Ok(0)
}
