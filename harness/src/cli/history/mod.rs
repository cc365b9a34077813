//! `harness history`: lists the recorded runs, imports runs from other machines, removes old ones, and sums up lost
//! time.

mod page;

use std::fmt::Write as _;
use std::time::Duration;

use camino::Utf8PathBuf;
use history::{Bounds, Filter, Listed, Outcome, Store};
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use record::error::CommandError;
use record::exit::Blame;
use support::text::{count_of, human_ms};
use verdict::UNEXPLAINED;

use crate::cli::common::open_history::{failed, with_history};
use crate::cli::common::table::Table;
use crate::cli::common::unknown_names;
use crate::cli::{Global, print, print_value};

#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:
    harness history --since 14d --scenario bonding-vlans
    harness history --verdict FM-1 --json
    harness history --result flaky
    harness history import harness-runs.zip
    harness history lost --since 30d --price-per-minute 0.008
    harness history page --out history.html

A run is flaky if it failed and the same test also passed on the same revision."
)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<HistoryCommand>,
    #[command(flatten)]
    which: RunFilter,
    /// Show at most this many runs
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Selects the runs to show.
#[derive(Debug, clap::Args)]
pub(super) struct RunFilter {
    /// Only runs of this scenario
    #[arg(long, value_name = "NAME")]
    scenario: Option<String>,
    /// Only runs since this time: an age (14d, 2h), a date (2026-12-01) or a timestamp (UTC)
    #[arg(long, value_name = "WHEN", value_parser = when)]
    since: Option<Timestamp>,
    /// Only runs before this time
    #[arg(long, value_name = "WHEN", value_parser = when)]
    until: Option<Timestamp>,
    /// Only runs with this failure mode or look-alike
    #[arg(long, value_name = "MODE")]
    verdict: Option<String>,
    /// Only runs started on this branch
    #[arg(long)]
    branch: Option<String>,
    /// Only failures blamed on this: product, configuration, environment or harness
    #[arg(long, value_name = "WHO", value_parser = blame)]
    blame: Option<Blame>,
    /// Only attempts of this campaign
    #[arg(long, value_name = "ID")]
    campaign: Option<String>,
    /// Only runs with this result: passed, failed, flaky, interrupted or unfinished
    #[arg(long, value_name = "HOW", value_parser = ended)]
    result: Option<ResultFilter>,
}

impl RunFilter {
    pub(super) fn filter(self) -> Filter {
        Filter {
            name: None,
            scenario: self.scenario,
            since: self.since,
            until: self.until,
            mode: self.verdict,
            branch: self.branch,
            blame: self.blame,
            campaign: self.campaign,
            outcome: self.result.map(|ended| ended.outcome),
            k3s: None,
            is_of_test: false,
            is_flaky: self.result.is_some_and(|ended| ended.is_flaky),
            same_as: None,
        }
    }
}

#[derive(Debug, clap::Subcommand)]
enum HistoryCommand {
    /// Rebuild the index from the run folders
    #[command(after_help = "Example:\n    harness history rebuild")]
    Rebuild {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Import runs from other machines: run folders, folders that contain them, zip archives or packs
    ///
    /// Importing a run twice has no effect. Importing a different run with an existing id is an error.
    #[command(after_help = "Example:\n    harness history import harness-runs.zip ~/other/state/runs")]
    Import {
        /// The paths to import
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<Utf8PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove the logs of old runs: passed runs first, then failures, annotated runs last
    ///
    /// The results of the latest 100,000 runs are kept, within --max-gib, so rates do not change. To remove a run
    /// completely, delete its folder under `runs` in the state folder.
    #[command(after_help = "Examples:
    harness history gc --max-age 30d --dry-run
    harness history gc --max-runs 5000 --max-gib 20")]
    Gc(Gc),
    /// Show the time lost to failures, by cause and week
    #[command(after_help = "Example:\n    harness history lost --since 30d --price-per-minute 0.008")]
    Lost {
        #[command(flatten)]
        which: RunFilter,
        /// Cost per runner minute, in any currency
        #[arg(long, value_name = "X", value_parser = price)]
        price_per_minute: Option<f64>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Chart the tests over time in a single HTML file
    #[command(after_help = "Examples:
    harness history page --out history.html
    harness history page --since 30d --branch main --out history.html")]
    Page(page::Args),
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("bounds").required(true).multiple(true).args(["max_age", "max_runs", "max_gib"]))]
struct Gc {
    /// Remove the logs of runs older than this; failures are kept four times as long, and annotated runs do not expire
    #[arg(long, value_name = "AGE", value_parser = age)]
    max_age: Option<Duration>,
    /// Keep the logs of at most this many runs
    #[arg(long, value_name = "N")]
    max_runs: Option<usize>,
    /// Maximum total size of all records, in GiB
    #[arg(long, value_name = "GIB")]
    max_gib: Option<u32>,
    /// Only show what would be removed
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    match args.command {
        None => list(global, &args.which.filter(), args.limit as usize, args.json),
        Some(HistoryCommand::Rebuild { json }) => rebuild(global, json),
        Some(HistoryCommand::Import { paths, json }) => import(global, &paths, json),
        Some(HistoryCommand::Gc(args)) => gc(global, &args),
        Some(HistoryCommand::Lost { which, price_per_minute, json }) => {
            lost(global, &which.filter(), price_per_minute, json)
        }
        Some(HistoryCommand::Page(args)) => page::run(global, args),
    }
}

fn list(global: &Global, filter: &Filter, limit: usize, json: bool) -> Result<u8, CommandError> {
    let (runs, count) = with_history(global, |store| Ok((store.runs(filter, limit)?, store.count(filter)?)))?;
    if runs.is_empty() {
        unknown_names::warn(global, filter);
    }
    if json {
        print_value(&serde_json::json!({ "count": count, "runs": runs }))?;
        return Ok(0);
    }
    if runs.is_empty() {
        print(if *filter == Filter::default() { "no runs yet\n" } else { "no matching runs\n" });
        return Ok(0);
    }
    let (latest, colon) = match count.runs > runs.len() as u64 {
        true => (format!("the latest {} of ", runs.len()), "; in total,"),
        false => (String::new(), ":"),
    };
    let flaky = if count.flaky > 0 { format!(", {} of them flaky", count.flaky) } else { String::new() };
    let all = count_of(count.runs, "run");
    print(&format!("{}\n{latest}{all}{colon} {} failed{flaky}\n", table(&runs), count.failed));
    Ok(0)
}

fn table(runs: &[Listed]) -> String {
    let mut table = Table::new(["RUN", "ID", "RESULT", "FAILED", "ROOT CAUSE", "FIX"]);
    for listed in runs {
        let run = &listed.run;
        let attempt = run.attempt.as_ref().map_or_else(String::new, |attempt| format!(" #{}", attempt.number));
        let place = [run.phase.as_deref(), run.node.as_deref()].into_iter().flatten().collect::<Vec<_>>().join(" ");
        let failed = matches!(run.outcome, Outcome::Failed | Outcome::Interrupted);
        let fix = run.annotation.as_ref().and_then(|annotation| annotation.fix.clone());
        table.row([
            format!("{} {}{attempt}", run.started.strftime("%m-%d %H:%M"), run.name),
            short_id(&run.id).to_owned(),
            result(listed).to_owned(),
            if failed { place } else { String::new() },
            if failed { root_cause(listed) } else { String::new() },
            fix.unwrap_or_default(),
        ]);
    }
    table.render()
}

/// The short form of a run id: its last component.
pub(super) fn short_id(id: &str) -> &str {
    id.rsplit('-').next().filter(|end| end.len() >= 4).unwrap_or(id)
}

/// The name of a run's result, as `--result` accepts it.
pub(super) fn result(listed: &Listed) -> &'static str {
    if listed.flaky { FLAKY } else { listed.run.outcome.as_str() }
}

/// Why a run failed: the annotated cause, else what the evidence shows, else what the run itself reported.
pub(super) fn root_cause(listed: &Listed) -> String {
    let run = &listed.run;
    let annotated = run.annotation.as_ref().and_then(|annotation| annotation.cause.clone());
    // If a step is at fault, its own message is the reason.
    let evidence = || run.details.finding.clone().or_else(|| run.details.last_words.clone());
    let evidence_unless_step = || evidence().filter(|_| run.step_at_fault().is_none());
    let why = annotated.or_else(evidence_unless_step).unwrap_or_else(|| run.details.headline.clone());
    run.blame.map_or_else(|| why.clone(), |blame| format!("{blame}: {why}"))
}

fn rebuild(global: &Global, json: bool) -> Result<u8, CommandError> {
    let state = global.folders()?.state;
    let (synced, note) =
        Store::with(&state, Store::rebuild).map_err(|error| failed("failed to rebuild the history", &error))?;
    if json {
        let value = serde_json::json!({ "runs": synced.added, "unreadable": synced.unreadable, "note": note });
        print_value(&value)?;
        return Ok(0);
    }
    let mut out = note.map_or_else(String::new, |text| format!("{text}\n"));
    let _ = writeln!(out, "{}", count_of(synced.added, "run"));
    for folder in &synced.unreadable {
        let _ = writeln!(out, "failed to read: {folder}");
    }
    print(&out);
    Ok(0)
}

fn import(global: &Global, paths: &[Utf8PathBuf], json: bool) -> Result<u8, CommandError> {
    let mut refused = 0;
    let mut all = Vec::new();
    for path in paths {
        let imported = with_history(global, |store| store.import(path))?;
        refused += imported.refused_count;
        if !json {
            let mut out =
                format!("{path}: {} imported, {} already present", count_of(imported.added, "run"), imported.known);
            if imported.completed > 0 {
                let _ = write!(out, ", {} updated with a verdict or logs", imported.completed);
            }
            out.push('\n');
            for why in &imported.refused {
                let _ = writeln!(out, "  rejected: {why}");
            }
            for file in &imported.left_out {
                let _ = writeln!(out, "  skipped (too large): {file}");
            }
            let more = imported.left_out_count - imported.left_out.len();
            if more > 0 {
                let _ = writeln!(out, "  also skipped: {}", count_of(more, "file"));
            }
            print(&out);
        }
        all.push(serde_json::json!({ "path": path, "imported": imported }));
    }
    if json {
        print_value(&serde_json::json!({ "imports": all }))?;
    }
    if refused > 0 {
        return Err(CommandError::plain(
            Blame::Configuration,
            format!("{} rejected; any others were imported", count_of(refused, "run")),
        ));
    }
    Ok(0)
}

fn gc(global: &Global, args: &Gc) -> Result<u8, CommandError> {
    let bytes = args.max_gib.map(|gib| u64::from(gib) << 30);
    let bounds = Bounds { age: args.max_age, runs: args.max_runs, bytes };
    let (collected, remains) = with_history(global, |store| {
        let collected = store.collect(bounds, args.dry_run)?;
        Ok((collected, if args.dry_run { None } else { store.remains() }))
    })?;
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    if let Some((folder, bytes)) = remains {
        let left = mib(bytes);
        tracing::warn!("failed to delete {left} MiB of removed runs in {folder}; delete them as root");
    }
    if args.json {
        print_value(&serde_json::json!({ "dry_run": args.dry_run, "collected": collected }))?;
        return Ok(0);
    }
    let (count, freed) = (collected.gone.len(), collected.gone.iter().map(|gone| gone.bytes).sum());
    let mut out = String::new();
    for gone in &collected.gone {
        let with_result =
            if gone.wholly && gone.outcome != Outcome::Unfinished { ", including its result" } else { "" };
        let _ = writeln!(out, "{:11}  {}{with_result}", gone.outcome.as_str(), gone.id);
    }
    let done = if args.dry_run { "would remove" } else { "removed" };
    let (kept, kept_mib) = (count_of(collected.kept, "run"), mib(collected.kept_bytes));
    let (gone, freed) = (count_of(count, "run"), mib(freed));
    let _ = writeln!(
        out,
        "{done} the logs of {gone} ({freed} MiB), leaving the logs of {kept} and {kept_mib} MiB of records in total"
    );
    print(&out);
    Ok(0)
}

fn lost(global: &Global, filter: &Filter, price: Option<f64>, json: bool) -> Result<u8, CommandError> {
    let lost = with_history(global, |store| store.lost_time(filter))?;
    let cost = |ms: u64| price.map(|price| price * minutes(ms));
    if lost.is_empty() {
        unknown_names::warn(global, filter);
    }
    if json {
        let rows: Vec<_> =
            lost.iter().map(|row| serde_json::json!({ "lost": row, "cost": cost(row.elapsed_ms) })).collect();
        print_value(&serde_json::json!({ "price_per_minute": price, "weeks": rows }))?;
        return Ok(0);
    }
    if lost.is_empty() {
        print("no failed runs\n");
        return Ok(0);
    }
    let money = |ms: u64| cost(ms).map_or_else(String::new, |cost| format!("{cost:.2}"));
    let mut table =
        Table::new(["WEEK", "CAUSE", "BLAME", "FAILURES", "FLAKY", "LOST", if price.is_some() { "COST" } else { "" }]);
    for row in &lost {
        table.row([
            row.week.clone(),
            row.mode.clone().or_else(|| row.step.clone()).unwrap_or_else(|| UNEXPLAINED.to_owned()),
            row.blame.map_or_else(|| "unknown".to_owned(), |blame| blame.to_string()),
            row.failures.to_string(),
            row.flaky.to_string(),
            human_ms(row.elapsed_ms),
            money(row.elapsed_ms),
        ]);
    }
    let all: u64 = lost.iter().map(|row| row.elapsed_ms).sum();
    let in_money = cost(all).map_or_else(String::new, |cost| format!(", at a cost of {cost:.2}"));
    print(&format!("{}\ntotal time lost: {:.0} min{in_money}\n", table.render(), minutes(all)));
    Ok(0)
}

#[expect(clippy::cast_precision_loss, reason = "a figure for people")]
fn minutes(ms: u64) -> f64 {
    ms as f64 / 60_000.0
}

/// Parses a point in time for clap: an age (`14d`, `2h`), a date or a timestamp.
pub(super) fn when(text: &str) -> Result<Timestamp, String> {
    if let Ok(ago) = age(text) {
        return Timestamp::now().checked_sub(ago).map_err(|error| error.to_string());
    }
    let day = |day: Date| day.to_zoned(TimeZone::UTC).ok().map(|day| day.timestamp());
    let parsed = text.parse::<Timestamp>().ok().or_else(|| text.parse::<Date>().ok().and_then(day));
    parsed.ok_or_else(|| {
        "expected an age (14d, 2h), a date (2026-12-01) or a timestamp (2026-12-01T08:00:00Z)".to_owned()
    })
}

/// Parses a duration of any length (`14d`, `2h 30m`, `4w`) for clap.
pub(super) fn age(text: &str) -> Result<Duration, String> {
    let parse = || {
        let span: Span = text.parse().ok()?;
        let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
        Duration::try_from(duration).ok()
    };
    parse().ok_or_else(|| "expected a duration such as 14d, 2h or 4w".to_owned())
}

fn blame(text: &str) -> Result<Blame, String> {
    let parsed = serde_json::from_value(text.into()).ok().and_then(Blame::unless_interrupted);
    parsed.ok_or_else(|| "expected product, configuration, environment or harness".to_owned())
}

/// The result name for a run that failed although the same test of the same sources also passed.
const FLAKY: &str = "flaky";

/// The value of `--result`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ResultFilter {
    outcome: Outcome,
    is_flaky: bool,
}

fn ended(text: &str) -> Result<ResultFilter, String> {
    let word = text.to_ascii_lowercase();
    let is_flaky = word == FLAKY;
    let outcome = if is_flaky { Some(Outcome::Failed) } else { serde_json::from_value(word.into()).ok() };
    let outcome = outcome.ok_or_else(|| "expected passed, failed, flaky, interrupted or unfinished".to_owned())?;
    Ok(ResultFilter { outcome, is_flaky })
}

fn price(text: &str) -> Result<f64, String> {
    let price = text.parse().ok().filter(|price: &f64| price.is_finite() && *price >= 0.0);
    price.ok_or_else(|| "expected an amount such as 0.008".to_owned())
}
