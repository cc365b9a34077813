//! `harness show`: shows everything that is known about one run, on one screen.

use std::fmt::Write as _;

use history::{Episode, IndexedRun, Listed, Outcome};
use record::error::CommandError;
use record::stored_run::is_step;
use support::text::human_ms;
use verdict::{RUN_AGAIN, Verdict};

use crate::cli::common::find_run::{self, NamedRun};
use crate::cli::common::table::Table;
use crate::cli::diagnose::of_run;
use crate::cli::history::result;
use crate::cli::{Global, print, print_json};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n    harness show last\n    harness show ekxm88 --json")]
pub(super) struct Args {
    #[arg(help = find_run::RUN)]
    run: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let named = NamedRun::find(global, &args.run)?;
    let (listed, episode) = named.history_entry(global)?;
    let records = &named.folder;
    let went_wrong = matches!(listed.run.outcome, Outcome::Failed | Outcome::Interrupted);
    let verdict = if went_wrong { of_run(records)? } else { None };
    if args.json {
        let value = serde_json::json!({ "run": listed, "episode": episode, "records": records, "verdict": verdict });
        print_json(&named.with_lasting_paths(format!("{value:#}\n")));
    } else {
        let page = page(&listed, episode.as_ref(), verdict.as_ref(), records.as_str());
        print(&named.with_lasting_paths(page));
    }
    Ok(0)
}

fn page(listed: &Listed, episode: Option<&Episode>, verdict: Option<&Verdict>, records: &str) -> String {
    let run = &listed.run;
    let details = &listed.run.details;
    let time = run.elapsed_ms.map_or_else(String::new, |ms| format!(" in {}", human_ms(ms)));
    let mut out = format!("{} {}{time}  ({})\n", result(listed), run.name, run.id);
    let mut field = |what: &str, text: &str| {
        if !text.is_empty() {
            let _ = writeln!(out, "  {what}: {text}");
        }
    };
    if run.outcome == Outcome::Unfinished {
        field("no verdict", "the run is still in progress or was killed");
    }
    field("blame", &run.blame.map(|blame| blame.to_string()).unwrap_or_default());
    field("failed", &format!("{}{}", failed_step(run), details.headline));
    // A step's own failure reason comes first and remains the cause.
    let shows = if run.step_at_fault().is_some() { "possible explanation" } else { "evidence shows" };
    field(shows, details.finding.as_deref().unwrap_or_default());
    // If no mode explains the run, show the log lines that are worth reading first.
    match verdict.and_then(|verdict| verdict.last_words.as_ref()).filter(|tail| !tail.lines.is_empty()) {
        Some(tail) => {
            for line in &tail.lines {
                field("last output", &format!("{}:{}: {}", tail.origin, line.line, line.text));
            }
        }
        None => field("last output", details.last_words.as_deref().unwrap_or_default()),
    }
    if let Some(annotation) = &run.annotation {
        field("root cause", annotation.cause.as_deref().unwrap_or_default());
        field("fix", annotation.fix.as_deref().unwrap_or_default());
    }
    let on = |node: Option<&str>| node.map_or_else(String::new, |node| format!("{node}: "));
    // Evidence found in the logs has a file and a line number. The run's own verdict has neither, because it was
    // reached while the logs were being written.
    let log_evidence = verdict.map(|verdict| &verdict.evidence).filter(|evidence| !evidence.is_empty());
    for line in log_evidence.into_iter().flatten() {
        field("evidence", &format!("{}{}", on(line.node.as_deref()), line.says));
        field("  in", &line.line.map_or_else(|| line.origin.clone(), |number| format!("{}:{number}", line.origin)));
        // On a separate line: after "token:" the text would be mistaken for a token and redacted.
        field("  line", &line.text);
    }
    for line in details.evidence.iter().filter(|_| log_evidence.is_none()) {
        field("evidence", &format!("{}{}", on(line.node.as_deref()), line.says));
        field("  line", &line.text);
    }
    let was_run_again = episode.is_some_and(|episode| episode.runs > 1);
    let advice = verdict.iter().flat_map(|verdict| &verdict.remedy);
    for advice in advice.filter(|advice| !was_run_again || *advice != RUN_AGAIN) {
        field("what to do", advice);
    }
    field("contributing", &details.contributing.join("; "));
    field("note", &details.caveats.join("; "));
    if let Some(episode) = episode.filter(|episode| episode.runs > 1) {
        let Episode { runs, passed, failed, .. } = episode;
        field("same test", &format!("{runs} runs of this revision: {passed} passed, {failed} failed"));
    }
    field("started", &format!("{}{}", run.started.strftime("%F %T UTC"), describe_sources(listed)));
    field("k3s", &run.k3s);
    field("image", run.image.as_deref().unwrap_or_default());
    field("host", &host(listed));
    if let Some(attempt) = &run.attempt {
        let shard = attempt.shard.as_deref().map_or_else(String::new, |shard| format!(", shard {shard}"));
        let position = attempt.position_ppm.map(record::sweep::format_position);
        let moment = position.map_or_else(String::new, |position| format!(", moment {position}"));
        let record::origin::Attempt { number, campaign, seed, .. } = attempt;
        field("attempt", &format!("{number} of campaign {campaign}{shard}, seed {seed}{moment}"));
    }
    field("CI", run.origin.ci.as_ref().and_then(|ci| ci.url.as_deref()).unwrap_or_default());
    let lacking = if run.is_only_result() { " (its logs were removed)" } else { "" };
    field("records", &format!("{records}{lacking}"));
    if !details.phases.is_empty() {
        let mut table = Table::new(["PHASE", "NODE", "TOOK", ""]);
        for phase in &details.phases {
            let retried = if phase.attempts > 1 { format!(", {} attempts", phase.attempts) } else { String::new() };
            let node = phase.node.clone().unwrap_or_default();
            table.row([phase.phase.clone(), node, human_ms(phase.elapsed_ms), format!("{}{retried}", phase.outcome)]);
        }
        let _ = write!(out, "\n{}", table.render());
    }
    out
}

/// A prefix that names the failed step, since its reason does not. Empty if no step failed.
fn failed_step(run: &IndexedRun) -> String {
    run.phase.as_deref().filter(|part| is_step(part)).map_or_else(String::new, |step| format!("{step}: "))
}

fn describe_sources(listed: &Listed) -> String {
    let Some(sources) = &listed.run.origin.sources else { return String::new() };
    let branch = sources.branch.as_deref().map_or_else(String::new, |branch| format!(" on {branch}"));
    let changed = if sources.dirty == Some(true) { " with uncommitted changes" } else { "" };
    let commit: String = sources.commit.chars().take(12).collect();
    format!(", from {commit}{branch}{changed}")
}

fn host(listed: &Listed) -> String {
    let run = &listed.run;
    let slower = run.slowdown.map(|slowdown| format!("guests {slowdown:.1}x slower than the reference"));
    let pressure = run.details.host.cpu_pressure_some_avg10.map(|percent| format!("CPU pressure up to {percent:.0} %"));
    let name = &run.origin.runner.name;
    let kind = &run.origin.runner.kind;
    let facts = [Some(name.clone()), Some(kind.clone()), run.accel.clone(), slower, pressure];
    facts.into_iter().flatten().filter(|fact| !fact.is_empty()).collect::<Vec<_>>().join(", ")
}
