//! The teardown phase: ends every process and removes every file of the lab, or records that the lab is kept.

use std::time::Duration;

use lab::LabDirs;
use model::plan::Phase;
use record::blocking::blocking;
use record::{RecordError, RunDir};
use tokio::time::Instant;

use crate::context::Context;
use crate::driver::started_lab::StartedLab;

/// How long the remaining processes of the run may take to end.
const GRACE: Duration = Duration::from_secs(3);
/// How long a lab's folders may take to be removed: some files of a few hundred MiB.
const REMOVE_MAX: Duration = Duration::from_secs(5);

/// What is left of a lab that was taken down.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// Processes and files that could not be removed, which is a bug.
    pub(super) leftovers: Vec<String>,
    /// Folders whose removal timed out and processes that cannot be killed, because a disk is unresponsive.
    pub(super) abandoned: Vec<String>,
}

/// Removes a lab's folders.
///
/// # Errors
/// Describes what remains if the disk is unresponsive.
pub async fn remove_folders(dirs: LabDirs) -> Result<Result<(), RecordError>, String> {
    remove_for(dirs, None).await
}

/// Like [`remove_folders`]. With a `run`, waits for a slow disk as long as that run does.
async fn remove_for(dirs: LabDirs, run: Option<&RunDir>) -> Result<Result<(), RecordError>, String> {
    let (folder, began) = (dirs.disks().to_owned(), Instant::now());
    let give_up = async {
        tokio::time::sleep(REMOVE_MAX).await;
        if let Some(run) = run {
            run.wait_for_slow_disk(&folder).await;
        }
    };
    tokio::select! {
        biased;
        removed = blocking(move || dirs.remove()) => Ok(removed),
        () = give_up => {
            let waited = began.elapsed().as_secs();
            Err(format!(
                "{folder}: the disk did not respond within {waited} s; the next run or `harness clean` will remove it"
            ))
        }
    }
}

/// Takes the lab down. Returns what could not be removed.
pub(super) async fn teardown(cx: &Context, started_lab: StartedLab) -> Leftovers {
    let began = cx.begin(Phase::Teardown, "the lab's processes and files to be removed");
    let remains = started_lab.teardown_for(Some(&cx.record)).await;
    let left: Vec<_> = remains.leftovers.iter().chain(&remains.abandoned).map(String::as_str).collect();
    let note = if left.is_empty() { "everything removed".to_owned() } else { left.join("; ") };
    cx.end(Phase::Teardown, began, left.is_empty(), note);
    remains
}

/// Records that the lab is kept. Its guests keep logging, so each log in the run folder gets a line that marks the end
/// of the run.
pub(super) fn record_kept<'a>(cx: &Context, nodes: impl Iterator<Item = &'a String>) {
    cx.skip(Phase::Teardown, "keeping the lab");
    for node in nodes {
        for file in ["journal.log", "console.log"] {
            let line =
                format!("-- The run has ended. The lines below are from lab {}, which was kept. --", cx.plan.lab);
            cx.record.log(&format!("nodes/{node}/{file}"), u64::MAX).line(line);
        }
    }
}

impl StartedLab {
    /// Takes everything down. Returns what could not be removed.
    pub(super) async fn teardown(self) -> Leftovers {
        self.teardown_for(None).await
    }

    async fn teardown_for(mut self, run: Option<&RunDir>) -> Leftovers {
        drop(self.mirror.take());
        self.disconnect().await;
        let mut remains = Leftovers { leftovers: self.lab.teardown().await, abandoned: Vec::new() };
        for survivor in self.session.supervisor.shutdown(GRACE).await {
            if survivor.is_uninterruptible() {
                remains
                    .abandoned
                    .push(format!("{survivor}: blocked on an unresponsive disk; it will exit when the disk responds"));
            } else {
                remains.leftovers.push(survivor.to_string());
            }
        }
        match remove_for(self.dirs, run).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => remains.leftovers.push(record::error::chain_of(&error).join(": ")),
            Err(abandoned) => remains.abandoned.push(abandoned),
        }
        // The ledger's disk may be the one that stalls. The claim is over in any case: it ends with this process.
        let ticket = self.ticket;
        let _ = tokio::time::timeout(REMOVE_MAX, blocking(move || drop(ticket))).await;
        remains
    }
}
