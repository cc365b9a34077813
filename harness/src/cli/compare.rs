//! `harness compare`: shows how two runs differ, and where they first diverged.

use std::fmt::Write as _;

use history::compare::{Comparison, PhasePair, compare};
use history::{Listed, Outcome, PhaseDuration};
use record::error::CommandError;
use support::text::human_ms;

use crate::cli::common::find_run::NamedRun;
use crate::cli::common::table::Table;
use crate::cli::history::{result, root_cause, short_id};
use crate::cli::{Global, print, print_value};

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    harness compare ekxm88 last")]
pub(super) struct Args {
    /// The first run, ideally one that passed: its id, a prefix or suffix of the id, `last`, the path of a run folder,
    /// or a bundle
    first: String,
    /// The second run, in any of the same forms
    second: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let [first, second] = [&args.first, &args.second].map(|named| NamedRun::find(global, named)?.history_entry(global));
    let ((first, _), (second, _)) = (first?, second?);
    let comparison = compare(&first.run, &second.run);
    if args.json {
        let value = serde_json::json!({ "first": first.run.id, "second": second.run.id, "comparison": comparison });
        print_value(&value)?;
    } else {
        print(&render_comparison((&first, &second), &comparison));
    }
    Ok(0)
}

fn render_comparison((first, second): (&Listed, &Listed), comparison: &Comparison) -> String {
    let mut out = String::new();
    for (which, listed) in [("A", first), ("B", second)] {
        let _ = writeln!(out, "{which}: {} {}  ({})", result(listed), listed.run.name, listed.run.id);
        if listed.run.outcome == Outcome::Failed {
            let _ = writeln!(out, "   {}", root_cause(listed));
        }
    }
    out.push('\n');
    let of_phases = if comparison.inputs.is_empty() {
        "the first difference"
    } else {
        let inputs: Vec<&str> = comparison.inputs.iter().map(|one| one.what.as_str()).collect();
        let _ = writeln!(out, "the runs tested different inputs: {}", inputs.join(", "));
        match &comparison.first {
            Some(pair) if !pair.ends_differ() => "the first phase that took much longer in one run",
            _ => "the first phase with a different outcome",
        }
    };
    if comparison.first.is_none() && !comparison.phases.is_empty() {
        out.push_str("every phase had the same outcome\n");
    }
    let firsts = [(of_phases, &comparison.first), ("the first phase with a different outcome", &comparison.first_end)];
    for (what, pair) in firsts.into_iter().filter_map(|(what, pair)| Some((what, pair.as_ref()?))) {
        let on = pair.nodes().map_or_else(String::new, |nodes| format!(" on {nodes}"));
        let (a, b) = (took(pair.first.as_ref()), took(pair.second.as_ref()));
        let _ = writeln!(out, "{what} is {}{on}: {a} in A, {b} in B", pair.phase);
    }
    if !comparison.conditions.is_empty() {
        let mut table = Table::new(["DIFFERENCE", "A", "B"]);
        for one in &comparison.conditions {
            table.row([one.what.clone(), one.first.clone(), one.second.clone()]);
        }
        let _ = write!(out, "\n{}", table.render());
    }
    for (which, signs) in [("A", &comparison.only_first), ("B", &comparison.only_second)] {
        if !signs.is_empty() {
            let _ = writeln!(out, "\nevidence only in {which}: {}", signs.join("; "));
        }
    }
    if !comparison.phases.is_empty() {
        let mut table = Table::new(["PHASE", "NODE", "A", "B", ""]);
        for pair in &comparison.phases {
            let PhasePair { phase, first, second, differs, .. } = pair;
            let mark = if *differs { "<" } else { "" };
            let nodes = pair.nodes().unwrap_or_default();
            table.row([phase.clone(), nodes, took(first.as_ref()), took(second.as_ref()), mark.to_owned()]);
        }
        let _ = write!(out, "\n{}", table.render());
    }
    let _ = writeln!(
        out,
        "\nfor details: harness show {}, harness show {}",
        short_id(&first.run.id),
        short_id(&second.run.id)
    );
    out
}

fn took(phase: Option<&PhaseDuration>) -> String {
    match phase {
        None => "not reached".to_owned(),
        Some(took) if took.outcome == "ok" => human_ms(took.elapsed_ms),
        Some(took) => format!("{} after {}", took.outcome, human_ms(took.elapsed_ms)),
    }
}
