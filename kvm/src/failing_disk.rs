//! Makes disks of a running VM fail, or hang.
//!
//! For errors, a `blkdebug` filter is put between the device and its disk. A hang is a limit of one byte per second.
//! QEMU suspends such a limit when it pauses or exits, but not when a guest resets a SATA or NVMe controller.

use nix::errno::Errno;
use serde_json::{Value, json};

use crate::error::Error;
use crate::slow_disk::{DiskState, DiskStates, unsupported};
use crate::vm::{DRAIN_TIMEOUT, Vm};

/// Guests see an I/O error for it. No file system returns it, so it tells injected errors from those of the host's disk.
const INJECTED_ERROR: Errno = Errno::ENOTRECOVERABLE;
/// The kinds of requests that change a disk (QAPI `BlkdebugIOType`).
const WRITES: [&str; 4] = ["write", "write-zeroes", "discard", "flush"];
/// A limit lets the first request pass, and makes the others wait for it. This one makes them wait for 12 days.
const USE_UP_LIMIT: &str = "aio_read -q 0 1M";

/// How a disk fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFailure {
    /// Writes and syncs fail, and reads succeed.
    WriteErrors,
    /// All requests fail.
    Errors,
    /// Reads and writes wait until the disk is repaired.
    Hang,
}

/// Whether the data of an event `BLOCK_IO_ERROR` is that of an error which [`Vm::fail_disks`] has caused.
pub(crate) fn is_injected(event: &Value) -> bool {
    event["reason"] == INJECTED_ERROR.desc()
}

fn filter_name(disk: &DiskState) -> String {
    format!("errors-{}", disk.serial)
}

impl Vm {
    /// Makes disks fail, which must be neither slowed nor failing. To let a disk hang, it reads from that disk once.
    ///
    /// # Errors
    /// [`Error::FeatureMissing`] if this QEMU cannot inject errors; otherwise as [`Vm::execute`].
    pub async fn fail_disks(&self, disks: &DiskStates, failure: DiskFailure) -> Result<(), Error> {
        for disk in disks.iter() {
            match failure {
                DiskFailure::WriteErrors => self.inject_errors(disk, &WRITES).await?,
                DiskFailure::Errors => self.inject_errors(disk, &[&WRITES[..], &["read"]].concat()).await?,
                DiskFailure::Hang => self.hang(disk).await?,
            }
        }
        Ok(())
    }

    /// Undoes [`Vm::fail_disks`], or as much of it as was done. The requests that have waited are complete afterwards.
    pub async fn repair_disks(&self, before: &DiskStates) -> Result<(), Error> {
        let now = self.disk_states().await?;
        for disk in before.iter() {
            let Some(now) = now.with_serial(&disk.serial) else { continue };
            if now.hangs {
                self.throttle(disk, None, None).await?;
            }
            if now.node == filter_name(disk) {
                self.attach(disk, &disk.node).await?;
                self.execute_within("blockdev-del", json!({ "node-name": now.node }), DRAIN_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    async fn inject_errors(&self, disk: &DiskState, kinds: &[&str]) -> Result<(), Error> {
        // A rule for the event `none` applies from the start.
        let rule = |kind| json!({ "event": "none", "iotype": kind, "errno": INJECTED_ERROR as i32 });
        let rules: Vec<Value> = kinds.iter().map(rule).collect();
        let name = filter_name(disk);
        let filter = json!({ "driver": "blkdebug", "node-name": name, "image": disk.node, "inject-error": rules });
        self.execute_within("blockdev-add", filter, DRAIN_TIMEOUT).await.map_err(unsupported)?;
        self.attach(disk, &name).await
    }

    async fn hang(&self, disk: &DiskState) -> Result<(), Error> {
        self.throttle(disk, None, Some(1)).await?;
        let refusal = self.monitor(&format!("qemu-io {} \"{USE_UP_LIMIT}\"", disk.id())).await?;
        if refusal.trim().is_empty() {
            return Ok(());
        }
        Err(Error::FeatureMissing { what: format!("the monitor's command qemu-io ({})", refusal.trim()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_hosts_disk_are_not_taken_for_injected_ones() {
        let reasons = ["State not recoverable", "Input/output error", "No space left on device"];
        assert_eq!(reasons.map(|reason| is_injected(&json!({ "reason": reason }))), [true, false, false]);
    }
}
