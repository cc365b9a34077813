//! `harness stop`: stops live labs.

use std::io::Write as _;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cli::common::in_lab::lookup;
use crate::cli::{Global, clean, print, report};
use lab::dirs;
use lab::inventory::{LivingLab, living, pick_lab};
use record::error::CommandError;
use record::exit::Blame;

/// The signals sent to the lab's owner, and how long to wait for the lab to disappear after each. The first requests an
/// orderly teardown, the second an immediate one. Whatever remains after the third is removed here.
const STEPS: [(Signal, Duration); 3] = [
    (Signal::SIGTERM, Duration::from_secs(20)),
    (Signal::SIGTERM, Duration::from_secs(5)),
    (Signal::SIGKILL, Duration::from_secs(5)),
];

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness stop
    harness stop abc234
    harness stop --all

The id can be omitted if only one lab is running. A run that is still in progress is interrupted. The command returns
once the lab has been removed.")]
pub(super) struct Args {
    /// The lab to stop (see `harness ps`)
    #[arg(conflicts_with = "all")]
    lab: Option<String>,
    /// Stop every lab under this state folder, including those whose runs are still in progress
    #[arg(long)]
    all: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let folders = global.folders()?;
    let mut labs = living(&folders);
    if args.all {
        if labs.is_empty() {
            print("no running labs\n");
        }
    } else {
        labs = vec![pick_lab(labs, args.lab.as_deref(), &folders.state).map_err(|error| lookup(&error))?];
    }
    // Stop all labs in parallel, so that a slow one does not delay the others.
    let mut failed = Vec::new();
    std::thread::scope(|scope| {
        let ends: Vec<_> = labs.iter().map(|lab| (lab, scope.spawn(|| end(lab)))).collect();
        for (lab, ended) in ends {
            match ended.join() {
                Ok(Ok(())) => print(&format!("stopped lab {}\n", lab.record.lab)),
                Ok(Err(error)) => failed.push(error),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
    });
    // Remove the leftovers of killed owners. Other labs' folders are left to `harness clean`, unless `--all` was given.
    let asked = |lab: &str| args.all || labs.iter().any(|asked| asked.record.lab == lab);
    let reaped = dirs::reap(&folders).into_iter().filter(|(lab, _)| asked(lab));
    failed.extend(reaped.filter_map(|(lab, removed)| Some(clean::left(&lab, &removed.err()?))));
    Ok(report(&failed))
}

pub(super) fn end(lab: &LivingLab) -> Result<(), CommandError> {
    let (id, pid) = (&lab.record.lab, lab.record.owner.pid);
    let warn = |signal: Signal, limit: Duration| {
        // Standard error may be closed.
        let _ = writeln!(
            std::io::stderr(),
            "lab {id} is still running {} s after {signal} was sent to its owner (pid {pid})",
            limit.as_secs()
        );
    };
    if lab.end(&STEPS, warn).map_err(|error| lookup(&error))? {
        return Ok(());
    }
    Err(CommandError::plain(Blame::Environment, format!("failed to stop lab {id}, owned by process {pid}")))
}
