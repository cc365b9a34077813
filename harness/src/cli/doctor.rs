//! `harness doctor`: checks whether this machine has what a run needs.

use std::fmt::Write as _;

use crate::cli::{Global, base, print, print_value, runtime};
use crate::doctor::{Diagnosis, Level, RunnerSeen, diagnose, probe};
use record::error::CommandError;
use record::exit::Blame;

/// `harness doctor`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness doctor
    harness doctor --ci
    harness doctor --json | jq -r '.mend[]'

Exits with 0 where a run is possible, warnings or not, and with 3 where it is not. Changes nothing.")]
pub(super) struct Args {
    /// Also check what this user needs to run the jobs of a CI service on this machine
    #[arg(long)]
    ci: bool,
    /// Print JSON, with all figures
    #[arg(long)]
    json: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let folders = global.folders()?;
    let mut seen = runtime()?
        .block_on(probe(&folders, &base()))
        .map_err(|error| CommandError::new(Blame::Environment, "looking at this machine", &error))?;
    seen.runner = args.ci.then(|| RunnerSeen::probe("/".into(), &seen.user, &groups()));
    let diagnosis = diagnose(seen);
    if args.json {
        print_value(&diagnosis)?;
    } else {
        print(&render(&diagnosis));
    }
    Ok(if diagnosis.run_possible { 0 } else { Blame::Environment.exit_code() })
}

/// The groups of this process's user.
fn groups() -> Vec<u32> {
    let mut groups = nix::unistd::getgroups().unwrap_or_default();
    groups.push(nix::unistd::getegid());
    groups.into_iter().map(nix::unistd::Gid::as_raw).collect()
}

/// Renders the text report: the answer first, then the findings, then the fixes.
#[must_use]
pub(crate) fn render(diagnosis: &Diagnosis) -> String {
    let (problems, warnings) = (diagnosis.count(Level::Problem), diagnosis.count(Level::Warning));
    let mut out = if diagnosis.run_possible { "A run is possible here" } else { "No run is possible here" }.to_owned();
    let counted = [counted(problems, "problem"), counted(warnings, "warning")];
    let counted: Vec<String> = counted.into_iter().flatten().collect();
    if counted.is_empty() {
        out.push_str(".\n");
    } else {
        let _ = writeln!(out, ": {}.", counted.join(", "));
    }
    let width = diagnosis.findings.iter().map(|finding| finding.name.chars().count()).max().unwrap_or(0);
    let mut area = None;
    for finding in &diagnosis.findings {
        if area != Some(finding.area) {
            area = Some(finding.area);
            let _ = writeln!(out, "\n{}", finding.area);
        }
        let level = match finding.level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Problem => "PROBLEM",
        };
        let _ = writeln!(out, "  {level:7}  {:width$}  {}", finding.name, finding.seen);
        for (lead, text) in [("means", &finding.means), ("mend", &finding.mend)] {
            if let Some(text) = text {
                let _ = writeln!(out, "  {:7}  {:width$}  {lead}: {text}", "", "");
            }
        }
    }
    if !diagnosis.mend.is_empty() {
        out.push_str("\nHow to fix it\n");
        for remedy in &diagnosis.mend {
            let _ = writeln!(out, "  {remedy}");
        }
    }
    out
}

fn counted(n: usize, what: &str) -> Option<String> {
    (n > 0).then(|| text::count_of(n, what))
}
