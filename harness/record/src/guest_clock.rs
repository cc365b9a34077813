//! The offset of a guest's clock from the host's, as stored in the run folder.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// A clock offset of this size causes a warning. Less is normal: a guest sets its clock from an RTC with a resolution
/// of one second, and with emulated or starved vCPUs that second has passed before the clock is set.
const OFFSET_WARNING_MS: u64 = 3_000;

/// `nodes/NAME/clock.json`: the last measured offset of a guest's clock from the host's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestClock {
    pub schema_version: u32,
    /// When it was measured, on the host's clock.
    pub measured_at: Timestamp,
    /// The guest's clock minus the host's, microseconds.
    pub offset_us: i64,
    /// The offset is wrong by at most this much, microseconds.
    pub uncertainty_us: u64,
    /// When the guest booted, on the host's clock. The timestamps of this node's journal and kernel log are computed
    /// from it.
    pub booted_at: Timestamp,
}

impl GuestClock {
    /// Merges in a later measurement. Keeps the more precise boot time, unless the two contradict each other: pausing a
    /// VM shifts its boot time.
    #[must_use]
    pub fn then(self, later: Self) -> Self {
        let moved = later.booted_at.duration_since(self.booted_at).unsigned_abs();
        let same = moved <= Duration::from_micros(self.uncertainty_us.saturating_add(later.uncertainty_us));
        let booted_at =
            if same && self.uncertainty_us <= later.uncertainty_us { self.booted_at } else { later.booted_at };
        Self { booted_at, ..later }
    }

    /// Returns a warning if the clock is off: `clock: server-2: the guest's clock is 3600.0 s behind the host's …`.
    #[must_use]
    pub fn offset_warning(&self, node: &str) -> Option<String> {
        if self.offset_us.unsigned_abs() < self.limit_us() {
            return None;
        }
        let way = if self.offset_us < 0 { "behind" } else { "ahead of" };
        let seconds = Duration::from_micros(self.offset_us.unsigned_abs()).as_secs_f64();
        Some(format!(
            "clock: {node}: the guest's clock is {seconds:.1} s {way} the host's (to within {} ms); certificates may look \
             expired or not yet valid there",
            self.uncertainty_us.div_ceil(1000)
        ))
    }

    /// The smallest offset that is worth a warning, microseconds.
    #[must_use]
    pub fn limit_us(&self) -> u64 {
        (OFFSET_WARNING_MS * 1000).max(self.uncertainty_us.saturating_mul(2))
    }

    /// Converts a time since the guest's boot to the host's clock.
    #[must_use]
    pub fn host_time(&self, monotonic_us: u64) -> Option<Timestamp> {
        let since_boot = SignedDuration::from_micros(i64::try_from(monotonic_us).ok()?);
        self.booted_at.checked_add(since_boot).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock(booted_at: i64, offset_us: i64, uncertainty_us: u64) -> GuestClock {
        let at = |us| Timestamp::from_microsecond(us).unwrap();
        GuestClock { schema_version: 1, measured_at: at(99), offset_us, uncertainty_us, booted_at: at(booted_at) }
    }

    #[test]
    fn more_precise_boot_time_is_kept_unless_contradicted() {
        let first = clock(1_000, 0, 50);
        assert_eq!(first.then(clock(1_060, 7, 80)), clock(1_000, 7, 80));
        assert_eq!(first.then(clock(1_060, 7, 20)), clock(1_060, 7, 20));
        assert_eq!(first.then(clock(9_000, 7, 80)), clock(9_000, 7, 80), "the VM was stopped in between");
    }
}
