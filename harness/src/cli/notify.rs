//! `harness notify`: sends notifications about a run's result. A failure to send is reported, but changes the exit code
//! only with `--strict`.

use std::io::Write as _;

use camino::Utf8PathBuf;
use history::trends::LatestRun;
use history::{Filter, IndexedRun, Outcome, Series, Store};
use model::config::Config;
use record::error::CommandError;
use record::exit::Blame;
use record::stored_run::blames_test;
use report::notify::{Message, RetryConfig, Target, discord, mail, send, slack};
use serde_json::{Value, json};

use crate::cli::common::find_run::{self, NamedRun};
use crate::cli::common::open_history::with_history;
use crate::cli::common::redaction::{plain, redactor};
use crate::cli::common::test_filter::project_with_quarantine;
use crate::cli::{Global, print, runtime};
use runner::secrets;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness notify last --slack
    harness notify last --discord --webhook --strict
    harness notify last --email-file mail.eml

URLs are secrets and come from the environment: HARNESS_SLACK_URL, HARNESS_DISCORD_URL, HARNESS_WEBHOOK_URL.
Set which runs trigger a notification in harness.yaml:
    notify: {when: [first-failure, recovered]}    # the default; or every-failure, always
    notify: {max_flaky_rate: 0.1, quarantine_days: 3}    # also report flaky tests and expiring quarantines")]
#[command(group = clap::ArgGroup::new("to").required(true).multiple(true).args(["slack", "discord", "webhook", "email_file"]))]
pub(super) struct Args {
    #[arg(value_name = "RUN", help = find_run::RUN)]
    run: String,
    /// Post to a Slack incoming webhook
    #[arg(long)]
    slack: bool,
    /// Post to a Discord webhook
    #[arg(long)]
    discord: bool,
    /// Post JSON to your own webhook
    #[arg(long)]
    webhook: bool,
    /// Write an email to this file, for another program to send
    #[arg(long, value_name = "FILE")]
    email_file: Option<Utf8PathBuf>,
    /// Exit with 2 or 3 if a notification was not sent
    #[arg(long)]
    strict: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    Ok(report_errors(&send_notifications(global, &args).unwrap_or_else(|error| vec![error]), args.strict))
}

/// Prints a line for each error. Returns the exit code, which is 0 unless `is_strict` is set.
pub(super) fn report_errors(errors: &[CommandError], is_strict: bool) -> u8 {
    for error in errors {
        let line = error.chain.iter().flat_map(|part| part.lines()).map(str::trim).collect::<Vec<_>>().join(": ");
        // Standard error may be closed.
        let _ = writeln!(std::io::stderr(), "not sent: {}", plain(&line));
    }
    let code = errors.iter().map(|error| error.blame.exit_code()).max().unwrap_or(0);
    if is_strict { code } else { 0 }
}

/// Sends all requested notifications. Returns an error for each one that failed.
fn send_notifications(global: &Global, args: &Args) -> Result<Vec<CommandError>, CommandError> {
    let project = project_with_quarantine()?;
    let named = NamedRun::find(global, &args.run)?;
    let run = named.history_entry(global)?.0.run;
    // Compare a test failure only with earlier test failures. Otherwise a full disk yesterday would make it look old.
    let is_of_test = run.outcome == Outcome::Failed && blames_test(run.blame);
    let (passed_before, compared_with) = with_history(global, |store| {
        let earlier = Filter { until: Some(run.started), ..store.same_test(&run)? };
        let latest = latest_passed(store, &earlier)?;
        let of_test = Filter { is_of_test: true, ..earlier };
        Ok((latest, if is_of_test { latest_passed(store, &of_test)? } else { latest }))
    })?;
    let alerts = new_alerts(global, project.config(), &run, passed_before)?;
    if !project.config().notify.is_reported(passed(&run), compared_with) && alerts.is_empty() {
        print(&format!("no notification needed for {}; see notify.when in harness.yaml\n", run.id));
        return Ok(Vec::new());
    }
    let report = report::read(&named.folder, 0, redactor()).map_err(|error| {
        CommandError::new(Blame::Configuration, format!("failed to read the run {}", run.id), &error)
    })?;
    let message = Message::new(&report, passed_before).with_alerts(&alerts);

    let mut results = Vec::new();
    if args.slack {
        results.push(post("Slack", "HARNESS_SLACK_URL", &slack(&message)));
    }
    if args.discord {
        results.push(post("Discord", "HARNESS_DISCORD_URL", &discord(&message)));
    }
    if args.webhook {
        results.push(post("the webhook", "HARNESS_WEBHOOK_URL", &json!(message)));
    }
    if let Some(path) = &args.email_file {
        let written = std::fs::write(path, mail(&message));
        results.push(
            written.map_err(|error| CommandError::new(Blame::Environment, format!("failed to write {path}"), &error)),
        );
    }
    Ok(results.into_iter().filter_map(Result::err).collect())
}

/// Returns the configured alerts that this run newly raises for its test.
fn new_alerts(
    global: &Global,
    config: &Config,
    run: &IndexedRun,
    passed_before: Option<bool>,
) -> Result<Vec<String>, CommandError> {
    let rules = config.notify.rules(&config.check);
    if rules.is_empty() {
        return Ok(Vec::new());
    }
    let (points, before) = with_history(global, |store| {
        let series = Series { since: Some(rules.window.before(run.started)), ..Series::default() };
        let earlier = Filter { name: Some(run.name.clone()), until: Some(run.started), ..Filter::default() };
        Ok((store.points(&series)?, store.runs(&earlier, 1)?.pop()))
    })?;
    let until_then = points.partition_point(|point| point.started <= run.started);
    let latest = LatestRun {
        test: &run.name,
        at: run.started,
        before: before.map(|listed| listed.run.started),
        failed: passed(run) == Some(false) || passed_before == Some(false),
    };
    Ok(history::trends::new_alerts(&points[..until_then], &rules, &config.quarantine, &latest))
}

/// Whether the latest of these runs that passed or failed was a pass. Returns `None` if there is no such run.
fn latest_passed(store: &Store, runs: &Filter) -> Result<Option<bool>, history::Error> {
    let mut latest = Vec::new();
    for outcome in [Outcome::Passed, Outcome::Failed] {
        latest.extend(store.runs(&Filter { outcome: Some(outcome), ..runs.clone() }, 1)?);
    }
    let latest = latest.into_iter().map(|listed| listed.run).max_by_key(|run| run.started);
    Ok(latest.as_ref().and_then(passed))
}

/// Whether a run passed. Returns `None` if it says nothing about its test.
fn passed(run: &IndexedRun) -> Option<bool> {
    match run.outcome {
        Outcome::Passed => Some(true),
        Outcome::Failed => Some(false),
        Outcome::Interrupted | Outcome::Unfinished => None,
    }
}

fn post(whom: &str, variable: &str, body: &Value) -> Result<(), CommandError> {
    let url = secrets::variable(variable).filter(|url| !url.trim().is_empty());
    let url = url.ok_or_else(|| CommandError::plain(Blame::Configuration, format!("{whom}: {variable} is not set")))?;
    let target = Target::parse(&url).map_err(|error| CommandError::new(Blame::Configuration, variable, &error))?;
    let sent = runtime()?.block_on(send(&target, body, &RetryConfig::default()));
    sent.map_err(|error| CommandError::new(Blame::Environment, whom, &error))
}
