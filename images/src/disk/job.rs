//! The limits, progress and cancellation of the thread that reads a disk.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use crate::build::{BuildEvent, OnEvent};

/// How often progress is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// The largest disk.
    pub(super) disk_bytes: u64,
    /// The most that compressed data may unpack to. Zeros take no space, but they do take time.
    pub(super) unpacked_bytes: u64,
    /// The space that stays free in the store's file system.
    pub(super) spare_mib: u64,
}

impl Limits {
    pub(super) const DEFAULT: Self = Self { disk_bytes: 1 << 40, unpacked_bytes: 64 << 30, spare_mib: 256 };
}

pub(super) struct Job {
    pub(super) limits: Limits,
    pub(super) events: mpsc::Sender<BuildEvent>,
    name: String,
    reported: Cell<Option<(&'static str, Instant)>>,
}

impl Job {
    /// Runs `work` on a blocking thread. If the future is dropped, the next [`Job::advance`] fails.
    pub(super) async fn run<T: Send + 'static>(
        name: &str,
        limits: Limits,
        on_event: OnEvent<'_>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, crate::Error> {
        let (events, mut received) = mpsc::channel(16);
        let job = Self { limits, events, name: name.to_owned(), reported: Cell::new(None) };
        let forward = async {
            while let Some(event) = received.recv().await {
                on_event(event);
            }
        };
        tokio::join!(crate::build::blocking(move || Ok(work(&job))), forward).0
    }

    /// Fails if the caller has stopped waiting.
    pub(super) fn check_wanted(&self) -> io::Result<()> {
        if self.events.is_closed() { Err(io::Error::other("interrupted")) } else { Ok(()) }
    }

    /// Notes that `done` of `total` bytes have been dealt with. Fails if the caller has stopped waiting.
    pub(super) fn advance(&self, doing: &'static str, done: u64, total: u64) -> io::Result<()> {
        self.check_wanted()?;
        let what = match self.reported.get() {
            Some((last, at)) if last == doing && at.elapsed() < REPORT_INTERVAL => return Ok(()),
            Some((last, _)) if last == doing => format!("{doing} {}: {} %", self.name, done * 100 / total.max(1)),
            _ => format!("{doing} {}", self.name),
        };
        self.reported.set(Some((doing, Instant::now())));
        // If the caller is behind, it can do without this one.
        let _ = self.events.try_send(BuildEvent::Step { what });
        Ok(())
    }
}
