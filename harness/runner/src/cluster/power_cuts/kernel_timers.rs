//! Stands in for the guest kernel's timers during a recording, so that its states do not depend on when those fire.
//!
//! - A file is empty after a cut if its name was committed and its data was not written back. The journal commits every
//!   5 s, or when any program syncs, so one run would show only a few of these states. Here, it commits all the time.
//! - The kernel writes data back half a minute after it was written, the oldest first. A damaged file can hide a newer
//!   one until then. So the end of a recording keeps that order, but does not wait that long.
//! - The kernel also writes back all at once when a tenth of the memory is dirty, as after unpacking an image. That
//!   would lose the order, so a recording raises this limit unless the user has set one.

use std::convert::Infallible;
use std::time::Duration;

use guest::quote;
use record::failure::Failure;
use tokio::time::sleep;

use super::machine::Machine;
use crate::context::machines::sync_command;
use crate::context::{DependsOn, guest_failure};

/// How long it may take on hardware to write back a guest's data, or to copy its disks.
pub(super) const SYNC_MAX: Duration = Duration::from_secs(120);
/// The time between two commits, on hardware.
const COMMIT_INTERVAL: Duration = Duration::from_millis(250);
/// By default, the kernel looks for expired data at this interval, and has written all back after this many of them.
const WRITEBACK_INTERVAL: Duration = Duration::from_secs(5);
const WRITEBACK_INTERVALS: u32 = 7;
/// Three periods of the timer that [`BEGIN`] sets. The kernel does not say when it has fired.
const TIMER_HAS_FIRED: Duration = Duration::from_millis(300);

pub(crate) const BEGIN: &str = include_str!("begin_recording.sh");
pub(crate) const END: &str = include_str!("end_recording.sh");

pub(crate) fn commit_script(sync_one: &str) -> String {
    format!("sync_one={}\n{}", quote(sync_one), include_str!("commit.sh"))
}

async fn run(Machine { cx, guest, .. }: Machine<'_>, script: &str) -> Result<(), Failure> {
    let done = guest.exec_ok(script, cx.limit(SYNC_MAX)).await;
    done.map(drop).map_err(|error| guest_failure(DependsOn::Nothing, "failed to sync the disks", &error))
}

async fn commit(machine: Machine<'_>) -> Result<(), Failure> {
    run(machine, &commit_script(sync_command(machine.node))).await
}

/// Sets the kernel up, and writes back what is dirty from before the recording.
pub(super) async fn begin(machine: Machine<'_>) -> Result<(), Failure> {
    run(machine, BEGIN).await?;
    machine.cx.changed(&machine.node.name, "controlled the kernel's writeback and journal commits while recording");
    Ok(())
}

pub(super) async fn keep_committing(machine: Machine<'_>) -> Infallible {
    loop {
        sleep(machine.cx.limit(COMMIT_INTERVAL)).await;
        // The operation may be a reboot. An error that lasts is reported by `write_back`.
        let _ = commit(machine).await;
    }
}

/// Writes back the data of an operation that `took` this long, the oldest first.
pub(super) async fn write_back(machine: Machine<'_>, took: Duration) -> Result<(), Failure> {
    commit(machine).await?;
    let interval = machine.cx.limit(WRITEBACK_INTERVAL);
    let ages = (1..WRITEBACK_INTERVALS).rev().map(|count| interval * count);
    for age in ages.filter(|age| *age < took) {
        run(machine, &format!("echo {} >/proc/sys/vm/dirty_expire_centisecs", age.as_millis() / 10)).await?;
        sleep(TIMER_HAS_FIRED).await;
        commit(machine).await?;
    }
    run(machine, END).await
}
