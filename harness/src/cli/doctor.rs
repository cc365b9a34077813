//! `harness doctor`: checks whether this machine has what a run needs.

use crate::cli::{Global, base, print, print_value, runtime};
use record::error::CommandError;
use record::exit::Blame;
use runner::doctor::{RunnerSeen, diagnose, probe, render};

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
