//! When a line was logged, by its timestamp if it has one and by reading order. Timestamps from different clocks are
//! not compared.

use jiff::Timestamp;

/// When a sign was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Moment {
    /// Order of observation.
    pub(crate) seq: u64,
    /// The timestamp, if known.
    pub(crate) at: Option<Timestamp>,
    /// For a line without a timestamp, that of the preceding lines, if any.
    pub(crate) since: Option<Timestamp>,
    /// The time counts from a boot.
    pub(crate) since_boot: bool,
    /// A hash of the address or value in the line, or 0 if the sign captures none.
    pub(crate) address: u64,
}

/// The epoch of a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Clock {
    Boot,
    /// The day is known, the year is not.
    NoYear,
    Calendar,
}

/// The year 2000, in seconds since 1970: times that were printed without a year are placed in it.
const NO_YEAR_S: std::ops::Range<i64> = 946_684_800..978_307_200;

/// Whether a time was printed without a year.
pub(crate) fn is_without_year(at: Timestamp) -> bool {
    NO_YEAR_S.contains(&at.as_second())
}

/// Whether something that was logged `count` times, over `span_s` seconds if that is known, outlasts a healthy start.
pub(crate) fn persists(count: u64, span_s: Option<u64>) -> bool {
    span_s.map_or(count >= 3, |span_s| span_s >= STARTUP_S)
}

/// How long the errors of a healthy start go on, in seconds.
pub(crate) const STARTUP_S: u64 = 120;

impl Moment {
    fn clock(self) -> Option<(Clock, Timestamp)> {
        let at = self.at?;
        let clock = match self.since_boot {
            true => Clock::Boot,
            false if is_without_year(at) => Clock::NoYear,
            false => Clock::Calendar,
        };
        Some((clock, at))
    }

    /// Both timestamps, if they are comparable.
    pub(crate) fn times(self, other: Self) -> Option<(Timestamp, Timestamp)> {
        let ((clock, at), (other_clock, other_at)) = self.clock().zip(other.clock())?;
        (clock == other_clock).then_some((at, other_at))
    }

    /// Seconds between two moments, or `None` if their timestamps are not comparable.
    pub(crate) fn distance_s(self, other: Self) -> Option<u64> {
        let (at, other_at) = self.times(other)?;
        Some((at.as_second() - other_at.as_second()).unsigned_abs())
    }

    /// Whether this moment is later than `other`. Compares timestamps if they are comparable and fall in different
    /// seconds, otherwise reading order. Timestamps take precedence because files are read one after another.
    pub(crate) fn is_later_than(self, other: Self) -> bool {
        match self.times(other) {
            Some((a, b)) if a.as_second() != b.as_second() => a > b,
            _ => self.seq > other.seq,
        }
    }

    /// Whether the line was logged after `end`. Sub-second differences take precedence over reading order.
    pub(crate) fn is_after(self, end: Self) -> bool {
        match self.times(end) {
            Some((at, end_at)) if at != end_at => at > end_at,
            _ => self.seq > end.seq,
        }
    }

    /// No farther apart than `limit_s`; unknown distances count as near.
    pub(crate) fn near(self, other: Self, limit_s: Option<u64>) -> bool {
        match (limit_s, self.distance_s(other)) {
            (Some(limit), Some(distance)) => distance <= limit,
            _ => true,
        }
    }
}
