//! Slows the writable disks of a running VM down, and reads their counters.
//!
//! QEMU's throttling limits reads and writes, but ignores syncs. To delay those, a `blklogwrites` filter is put between
//! the device and its disk. The filter's log is a `null-co` node, which stores nothing and takes a fixed time for each
//! request. A sync makes three requests to the log, and a write makes one. So writes are delayed too, by a third of
//! the delay of syncs. Reads are not.

use std::iter::Sum;
use std::time::Duration;

use serde_json::{Value, json};

use crate::error::Error;
use crate::qmp::QmpError;
use crate::vm::{DRAIN_TIMEOUT, Vm};

/// A sync writes an entry and the log's header, and then syncs the log (QEMU, `block/blklogwrites.c`).
const LOG_REQUESTS_PER_SYNC: u32 = 3;
/// The size of the log in bytes, and the number of writes after which its header would be written without a sync.
const NEVER_REACHED: u64 = 1 << 50;
/// How the name of a filter begins. The disk's number follows, and then its total delay in microseconds.
const FILTER_PREFIX: &str = "slow-";
/// How the ids of the VM's disks begin, unlike those of its firmware.
const DISK_PREFIX: &str = "disk-";

/// How slow a disk is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskLimits {
    /// The time added to each sync that follows a write.
    pub sync_delay: Duration,
    /// The most reads and writes per second.
    pub iops: Option<u32>,
}

impl DiskLimits {
    /// The limits of a disk that has these, and others on top.
    fn and(self, other: Self) -> Self {
        Self { sync_delay: self.sync_delay + other.sync_delay, iops: self.iops.into_iter().chain(other.iops).min() }
    }
}

/// The requests that a guest has completed on a disk, and how long they took.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskCounters {
    pub syncs: u64,
    pub sync_time: Duration,
    /// Reads and writes. Adjacent ones that QEMU has merged count as one, as they do for the limit.
    pub transfers: u64,
    pub transfer_time: Duration,
    pub writes: u64,
    pub write_time: Duration,
    /// The reads, writes and syncs that have failed. The other counters leave them out.
    pub failed: u64,
}

impl DiskCounters {
    /// The requests that show a delay of syncs, and how long they took. QEMU does not count the syncs of NVMe disks, so
    /// there it is the writes, with the time that as many syncs would have taken.
    #[must_use]
    pub fn delayed(self, is_nvme: bool) -> (u64, Duration) {
        if is_nvme { (self.writes, self.write_time * LOG_REQUESTS_PER_SYNC) } else { (self.syncs, self.sync_time) }
    }

    /// What has been counted since an earlier reading.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            syncs: self.syncs.saturating_sub(earlier.syncs),
            sync_time: self.sync_time.saturating_sub(earlier.sync_time),
            transfers: self.transfers.saturating_sub(earlier.transfers),
            transfer_time: self.transfer_time.saturating_sub(earlier.transfer_time),
            writes: self.writes.saturating_sub(earlier.writes),
            write_time: self.write_time.saturating_sub(earlier.write_time),
            failed: self.failed.saturating_sub(earlier.failed),
        }
    }

    /// Reads QAPI's `BlockDeviceStats`.
    fn of(stats: &Value) -> Self {
        let count = |name: &str| stats[name].as_u64().unwrap_or_default();
        let merged = count("rd_merged") + count("wr_merged");
        Self {
            syncs: count("flush_operations"),
            sync_time: Duration::from_nanos(count("flush_total_time_ns")),
            transfers: (count("rd_operations") + count("wr_operations")).saturating_sub(merged),
            transfer_time: Duration::from_nanos(count("rd_total_time_ns") + count("wr_total_time_ns")),
            writes: count("wr_operations"),
            write_time: Duration::from_nanos(count("wr_total_time_ns")),
            failed: count("failed_rd_operations") + count("failed_wr_operations") + count("failed_flush_operations"),
        }
    }
}

impl Sum for DiskCounters {
    fn sum<I: Iterator<Item = Self>>(disks: I) -> Self {
        disks.fold(Self::default(), |sum, disk| Self {
            syncs: sum.syncs + disk.syncs,
            sync_time: sum.sync_time + disk.sync_time,
            transfers: sum.transfers + disk.transfers,
            transfer_time: sum.transfer_time + disk.transfer_time,
            writes: sum.writes + disk.writes,
            write_time: sum.write_time + disk.write_time,
            failed: sum.failed + disk.failed,
        })
    }
}

/// The writable disks of a VM, as QEMU has reported them at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskStates(Vec<DiskState>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiskState {
    pub(crate) serial: String,
    /// The path of the device that the guest sees.
    device: String,
    /// The block node that the device uses: the disk's own, or the outermost filter.
    pub(crate) node: String,
    limits: DiskLimits,
    /// Whether it has a limit of bytes per second, which only a hang sets.
    pub(crate) hangs: bool,
}

impl DiskState {
    /// QEMU's name for the disk.
    pub(crate) fn id(&self) -> String {
        format!("{DISK_PREFIX}{}", self.serial)
    }
}

impl DiskStates {
    /// Leaves out all disks but those with these serials.
    #[must_use]
    pub fn only(mut self, serials: &[String]) -> Self {
        self.0.retain(|disk| serials.contains(&disk.serial));
        self
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &DiskState> {
        self.0.iter()
    }

    /// The limits of the first disk. All disks are slowed alike.
    #[must_use]
    pub fn limits(&self) -> DiskLimits {
        self.0.first().map(|disk| disk.limits).unwrap_or_default()
    }

    pub(crate) fn with_serial(&self, serial: &str) -> Option<&DiskState> {
        self.0.iter().find(|disk| disk.serial == serial)
    }

    pub(crate) fn require(&self, serial: &str) -> Result<&DiskState, Error> {
        let missing = || Error::FeatureMissing { what: format!("reporting the writable disk {serial}") };
        self.with_serial(serial).ok_or_else(missing)
    }

    /// Reads the answer to `query-block`.
    fn of(answer: &Value) -> Self {
        let state = |disk: &Value| {
            let node = disk["inserted"]["node-name"].as_str()?;
            let delay_us = node.strip_prefix(FILTER_PREFIX).and_then(|rest| rest.split_once('-')?.1.parse().ok());
            let iops = disk["inserted"]["iops"].as_u64().and_then(|iops| u32::try_from(iops).ok());
            let limits = DiskLimits {
                sync_delay: Duration::from_micros(delay_us.unwrap_or_default()),
                iops: iops.filter(|iops| *iops > 0),
            };
            let serial = disk["device"].as_str()?.strip_prefix(DISK_PREFIX)?.to_owned();
            let hangs = disk["inserted"]["bps"].as_u64().is_some_and(|bps| bps > 0);
            Some(DiskState { serial, device: disk["qdev"].as_str()?.to_owned(), node: node.to_owned(), limits, hangs })
        };
        Self(disks(answer).filter(|disk| disk["inserted"]["ro"] == false).filter_map(state).collect())
    }
}

/// The entries for the VM's disks in the answer to `query-block` or `query-blockstats`.
fn disks(answer: &Value) -> impl Iterator<Item = &Value> {
    let is_disk = |entry: &&Value| entry["device"].as_str().is_some_and(|id| id.starts_with(DISK_PREFIX));
    answer.as_array().into_iter().flatten().filter(is_disk)
}

/// The name of the filter that gives a disk this total delay.
fn filter_name(disk: usize, sync_delay: Duration) -> String {
    format!("{FILTER_PREFIX}{disk}-{}", sync_delay.as_micros())
}

impl Vm {
    /// The counters of each disk.
    pub async fn disk_counters(&self) -> Result<Vec<DiskCounters>, Error> {
        let answer = self.execute("query-blockstats", Value::Null).await?;
        Ok(disks(&answer).map(|disk| DiskCounters::of(&disk["stats"])).collect())
    }

    /// The sum of the counters of these disks.
    pub async fn counters_of(&self, wanted: &DiskStates) -> Result<DiskCounters, Error> {
        let answer = self.execute("query-blockstats", Value::Null).await?;
        let is_wanted = |entry: &&Value| wanted.iter().any(|disk| entry["device"] == disk.id());
        Ok(disks(&answer).filter(is_wanted).map(|disk| DiskCounters::of(&disk["stats"])).sum())
    }

    pub async fn disk_states(&self) -> Result<DiskStates, Error> {
        Ok(DiskStates::of(&self.execute_within("query-block", Value::Null, DRAIN_TIMEOUT).await?))
    }

    /// Adds limits to those that the disks have in their current state, `before`: delays add up, and the lower number
    /// of `iops` applies.
    ///
    /// # Errors
    /// [`Error::FeatureMissing`] if this QEMU cannot delay syncs; otherwise as [`Vm::execute`].
    pub async fn slow_disks(&self, before: &DiskStates, more: DiskLimits) -> Result<(), Error> {
        for (at, disk) in before.0.iter().enumerate() {
            let limits = disk.limits.and(more);
            if !more.sync_delay.is_zero() {
                let filter = filter_name(at, limits.sync_delay);
                self.add_filter(disk, &filter, more.sync_delay).await.map_err(unsupported)?;
            }
            if limits.iops != disk.limits.iops {
                self.throttle(disk, limits.iops, None).await?;
            }
        }
        Ok(())
    }

    /// Undoes [`Vm::slow_disks`] with the same arguments, or as much of it as was done. Limits that were added later
    /// must have been removed.
    pub async fn restore_disks(&self, before: &DiskStates, more: DiskLimits) -> Result<(), Error> {
        let now = self.disk_states().await?;
        let nodes = self.execute("query-named-block-nodes", json!({ "flat": true })).await?;
        for (at, (disk, now)) in before.0.iter().zip(&now.0).enumerate() {
            if now.limits.iops != disk.limits.iops {
                self.throttle(disk, disk.limits.iops, None).await?;
            }
            // QEMU 7.2 aborts if a device is given the node that it already has.
            if now.node != disk.node {
                self.attach(disk, &disk.node).await?;
            }
            let filter = filter_name(at, disk.limits.and(more).sync_delay);
            let exists = nodes.as_array().into_iter().flatten().any(|node| node["node-name"] == filter.as_str());
            if exists && filter != disk.node {
                self.execute_within("blockdev-del", json!({ "node-name": filter }), DRAIN_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    async fn add_filter(&self, disk: &DiskState, name: &str, sync_delay: Duration) -> Result<(), Error> {
        let latency_ns = u64::try_from((sync_delay / LOG_REQUESTS_PER_SYNC).as_nanos()).unwrap_or(u64::MAX);
        let filter = json!({
            "driver": "blklogwrites",
            "node-name": name,
            "file": disk.node,
            "log": { "driver": "null-co", "size": NEVER_REACHED, "latency-ns": latency_ns },
            "log-super-update-interval": NEVER_REACHED,
        });
        self.execute_within("blockdev-add", filter, DRAIN_TIMEOUT).await?;
        self.attach(disk, name).await
    }

    /// Makes a disk's device use another block node.
    pub(crate) async fn attach(&self, disk: &DiskState, node: &str) -> Result<(), Error> {
        let drive = json!({ "path": disk.device, "property": "drive", "value": node });
        self.execute_within("qom-set", drive, DRAIN_TIMEOUT).await.map(drop)
    }

    /// Sets the most requests and bytes per second.
    pub(crate) async fn throttle(&self, disk: &DiskState, iops: Option<u32>, bps: Option<u32>) -> Result<(), Error> {
        // Zero means no limit.
        let limits = json!({
            "id": disk.device, "iops": iops.unwrap_or(0), "bps": bps.unwrap_or(0),
            "iops_rd": 0, "iops_wr": 0, "bps_rd": 0, "bps_wr": 0,
        });
        self.execute_within("block_set_io_throttle", limits, DRAIN_TIMEOUT).await.map(drop)
    }
}

/// Explains why QEMU has refused a filter.
pub(crate) fn unsupported(error: Error) -> Error {
    match error {
        Error::Qmp { source: source @ QmpError::Refused { .. }, .. } => {
            Error::FeatureMissing { what: format!("adding a filter to a running disk ({source})") }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_back_from_the_writable_disks() {
        let delay = Duration::from_millis(250);
        let entry = |id: &str, node: &str, ro: bool| json!({ "device": id, "qdev": "/machine/x", "inserted": { "node-name": node, "ro": ro, "iops": 50 } });
        let states = DiskStates::of(&json!([
            entry("pflash1", "#block1", false),
            entry("disk-root", &filter_name(0, delay), false),
            entry("disk-seed", "#block2", true),
        ]));
        assert_eq!((states.0.len(), states.limits()), (1, DiskLimits { sync_delay: delay, iops: Some(50) }));
        let nested = states.limits().and(DiskLimits { sync_delay: delay, iops: Some(80) });
        assert_eq!(nested, DiskLimits { sync_delay: 2 * delay, iops: Some(50) });
    }

    #[test]
    fn merged_requests_count_once() {
        let stats = json!({ "rd_operations": 5, "rd_merged": 3, "wr_operations": 2, "flush_operations": 1 });
        let counters = DiskCounters::of(&stats);
        assert_eq!((counters.transfers, counters.syncs), (4, 1));
    }
}
