//! `harness check`: checks the recorded runs against rules and raises alerts. Meant for a scheduled job.

use jiff::Timestamp;
use model::config::{Age, Check, Rate};
use record::error::CommandError;
use record::exit::{self, Blame};

use crate::cli::common::test_filter::{TestFilter, project_with_quarantine};
use crate::cli::{Global, print, print_value};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness check --max-failure-rate 0.3 --since 7d
    harness check --branch main --max-flaky-rate 0.1 --max-outages 0 --quarantine-days 7

Rules can also be set in harness.yaml; options take precedence. Rules that are not set are not checked:
    check: {window: 7d, max_failure_rate: 0.3, quarantine_days: 7}

Exit codes:
    0  all rules passed
    1  an alert was raised
    2  no rules are set
    5  there are no runs to check")]
pub(super) struct Args {
    /// How far to look back [default: 7d]
    #[arg(long = "since", value_name = "AGE")]
    window: Option<Age>,
    /// Minimum number of runs before a test's rates can raise an alert [default: 5]
    #[arg(long, value_name = "N")]
    min_runs: Option<u32>,
    /// Maximum fraction of a test's runs that may fail because of the product or the test
    #[arg(long, value_name = "RATE")]
    max_failure_rate: Option<Rate>,
    /// Maximum fraction of runs that may fail because of the product or the test, on a revision that also passed
    #[arg(long, value_name = "RATE")]
    max_flaky_rate: Option<Rate>,
    /// Maximum fraction of runs that may fail because of the environment or the harness
    #[arg(long, value_name = "RATE")]
    max_environment_rate: Option<Rate>,
    /// Maximum number of outages
    #[arg(long, value_name = "N")]
    max_outages: Option<u32>,
    /// Raise an alert for quarantine entries that expire within this many days
    #[arg(long, value_name = "DAYS")]
    quarantine_days: Option<u16>,
    #[command(flatten)]
    which: TestFilter,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Args {
    /// The rules from the command line, falling back to the project's.
    fn rules(&self, project: &Check) -> Check {
        Check {
            window: self.window.unwrap_or(project.window),
            min_runs: self.min_runs.unwrap_or(project.min_runs),
            max_failure_rate: self.max_failure_rate.or(project.max_failure_rate),
            max_flaky_rate: self.max_flaky_rate.or(project.max_flaky_rate),
            max_environment_rate: self.max_environment_rate.or(project.max_environment_rate),
            max_outages: self.max_outages.or(project.max_outages),
            quarantine_days: self.quarantine_days.or(project.quarantine_days),
        }
    }
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let project = project_with_quarantine()?;
    let rules = args.rules(&project.config().check);
    if rules.is_empty() {
        return Err(CommandError::plain(Blame::Configuration, "no rules to check")
            .hint("pass a rule such as --max-failure-rate 0.3, or set one in harness.yaml"));
    }
    let now = Timestamp::now();
    let points = args.which.points(global, rules.window.before(now))?;
    let checked = history::trends::check(&points, &rules, &project.config().quarantine, now);
    if args.json {
        print_value(&checked)?
    } else {
        print(&checked.render())
    }
    Ok(match (checked.is_alert(), checked.is_known()) {
        (true, _) => 1,
        (false, true) => 0,
        (false, false) => exit::UNKNOWN,
    })
}
