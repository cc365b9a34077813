//! `harness clean`: removes the leftovers of killed runs and stops expired kept labs. Other live labs are not touched.

use std::fmt::Write as _;
use std::time::Duration;

use images::Store;
use jiff::Timestamp;
use nix::sys::signal::Signal;

use crate::cli::common::in_lab::lookup;
use crate::cli::{Global, print, report, stop};
use lab::dirs;
use lab::inventory::living;
use record::RecordError;
use record::error::CommandError;
use record::exit::Blame;
use runner::image::store_folder;

/// Time allowed for the owner of an expired lab to stop the lab itself.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
    harness clean

Run records are not removed. Running labs are left alone, except for kept labs that have expired.")]
pub(super) struct Args {}

pub(super) fn run(global: &Global, _args: Args) -> Result<u8, CommandError> {
    let folders = global.folders()?;
    let mut out = String::new();
    let mut failed = Vec::new();
    for lab in living(&folders).into_iter().filter(|lab| lab.expired(Timestamp::now())) {
        // A suspended owner resumes, notices that the lab has expired, and tears it down cleanly.
        let woken = lab.signal(Signal::SIGCONT);
        let ended = match woken.and_then(|_| lab.wait_gone(OWNER_TIMEOUT)) {
            Ok(true) => Ok(()),
            Ok(false) => stop::end(&lab),
            Err(error) => Err(lookup(&error)),
        };
        match ended {
            Ok(()) => drop(writeln!(out, "stopped expired lab {}", lab.record.lab)),
            Err(error) => failed.push(error),
        }
    }
    for (lab, removed) in dirs::reap(&folders) {
        match removed {
            Ok(()) => drop(writeln!(out, "removed the folders of lab {lab}")),
            Err(error) => failed.push(left(&lab, &error)),
        }
    }
    match Store::remove_leftovers(&store_folder(&folders)) {
        Ok(true) => out.push_str("removed incomplete files that killed runs left in the image store\n"),
        Ok(false) => {}
        Err(error) => {
            let doing = "failed to remove incomplete files from the image store";
            failed.push(CommandError::new(Blame::Environment, doing, &error));
        }
    }
    if out.is_empty() && failed.is_empty() {
        out.push_str("nothing to clean\n");
    }
    print(&out);
    Ok(report(&failed))
}

/// The error for a killed run's lab folders that cannot be removed.
pub(super) fn left(lab: &str, error: &RecordError) -> CommandError {
    CommandError::new(Blame::Environment, format!("failed to remove the folders of lab {lab}"), error)
}
