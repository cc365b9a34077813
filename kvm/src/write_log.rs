//! Logs the writes to the disks of a running VM, with QEMU's `blklogwrites` filter.

use std::fs::File;

use serde_json::json;

use crate::error::Error;
use crate::slow_disk::{DiskState, unsupported};
use crate::vm::{DRAIN_TIMEOUT, Vm};

/// The size of a sector in a log.
pub const LOG_SECTOR_BYTES: u64 = 512;
/// The first set of descriptors for logs, beyond those on the command line.
const FIRST_SET: usize = 2000;

/// The disks whose writes are logged, as they were before.
#[derive(Debug)]
pub struct WriteLogs(Vec<DiskState>);

fn filter_name(disk: usize) -> String {
    format!("write-log-{disk}")
}

impl Vm {
    /// Begins to log the writes to these disks, each given by its serial. The files must be empty, and open for reading
    /// and writing.
    ///
    /// # Errors
    /// [`Error::FeatureMissing`] if this QEMU cannot log writes; otherwise as [`Vm::execute`].
    pub async fn log_writes(&self, logs: Vec<(String, File)>) -> Result<WriteLogs, Error> {
        let states = self.disk_states().await?;
        let mut logged = Vec::new();
        for (at, (serial, file)) in logs.into_iter().enumerate() {
            let disk = states.require(&serial)?;

            let set = FIRST_SET + at;
            self.add_file(set, file).await?;

            // `no-flush` spares the host's disk. On the filter itself, it would keep flushes out of the log.
            let log = json!({
                "driver": "file", "filename": format!("/dev/fdset/{set}"), "locking": "off", "cache": { "no-flush": true },
            });
            let filter = json!({
                "driver": "blklogwrites", "node-name": filter_name(at), "file": disk.node,
                "log": log, "log-sector-size": LOG_SECTOR_BYTES,
            });
            self.execute_within("blockdev-add", filter, DRAIN_TIMEOUT).await.map_err(unsupported)?;
            self.attach(disk, &filter_name(at)).await?;
            logged.push(disk.clone());
        }
        Ok(WriteLogs(logged))
    }

    /// Ends the logs. They are complete when this returns.
    pub async fn end_write_logs(&self, logs: WriteLogs) -> Result<(), Error> {
        for (at, disk) in logs.0.iter().enumerate() {
            self.attach(disk, &disk.node).await?;
            self.execute_within("blockdev-del", json!({ "node-name": filter_name(at) }), DRAIN_TIMEOUT).await?;
            self.execute("remove-fd", json!({ "fdset-id": FIRST_SET + at })).await?;
        }
        Ok(())
    }
}
