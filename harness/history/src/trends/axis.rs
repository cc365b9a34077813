//! The time axis of charts: a period divided into equal parts, such as hours, days or weeks.

use jiff::Timestamp;

/// Maximum number of parts. With more, their labels would not fit into a chart.
const PARTS_MAX: i64 = 32;
const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The candidate lengths of a part, in seconds.
const LENGTHS: [i64; 10] = [HOUR, 2 * HOUR, 3 * HOUR, 6 * HOUR, 12 * HOUR, DAY, 2 * DAY, 7 * DAY, 28 * DAY, 364 * DAY];
/// The first Monday after the epoch: days begin at midnight (UTC), weeks on Mondays.
const MONDAY: i64 = 4 * DAY;

/// A time axis divided into equal parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Axis {
    first: i64,
    length: i64,
    /// The number of parts, at least 1.
    pub(crate) count: usize,
}

impl Axis {
    /// Creates an axis that covers `from` to `to`, with parts of a round length.
    pub(crate) fn over(from: Timestamp, to: Timestamp) -> Self {
        let (from, to) = (from.as_second(), to.as_second().max(from.as_second()));
        let start = |length: i64| (from - MONDAY).div_euclid(length) * length + MONDAY;
        let count = |length: i64| (to - start(length)) / length + 1;
        let length = LENGTHS.into_iter().find(|length| count(*length) <= PARTS_MAX);
        let length = length.unwrap_or((to - from) / (PARTS_MAX - 2) + 1);
        Self { first: start(length), length, count: usize::try_from(count(length)).unwrap_or(1) }
    }

    /// The index of the part that a moment falls into; for moments outside the axis, the first or the last part.
    pub(crate) fn part_of(&self, at: Timestamp) -> usize {
        let part = (at.as_second() - self.first).div_euclid(self.length);
        usize::try_from(part).unwrap_or(0).min(self.count - 1)
    }

    /// The position of a time on the axis, in parts: 2.5 is the middle of the third part.
    pub(crate) fn position_of(&self, at: Timestamp) -> f64 {
        ((at.as_second() - self.first) as f64 / self.length as f64).clamp(0.0, self.count as f64)
    }

    /// When a part begins.
    pub(crate) fn start_of(&self, part: usize) -> Timestamp {
        Timestamp::from_second(self.first + self.length * part as i64).unwrap_or(Timestamp::MAX)
    }

    /// The label of a part: its day, plus the time if parts are shorter than a day.
    pub(crate) fn name_of(&self, part: usize) -> String {
        let start = self.start_of(part);
        if self.length < DAY {
            crate::trends::number_format::minute(start)
        } else {
            crate::trends::number_format::day(start)
        }
    }

    /// Describes the length of a part: `an hour`, `2 days`.
    pub(crate) fn describe_length(&self) -> String {
        match (self.length / HOUR, self.length / DAY) {
            (1, _) => "an hour".to_owned(),
            (hours, 0) => format!("{hours} hours"),
            (_, 1) => "a day".to_owned(),
            (_, 7) => "a week".to_owned(),
            (_, days) => format!("{days} days"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn axis(from: &str, to: &str) -> Axis {
        Axis::over(from.parse().unwrap(), to.parse().unwrap())
    }

    #[test]
    fn parts_are_hours_days_or_weeks() {
        let cases = [
            ("2026-12-17T20:10:00Z", "2026-12-17T20:10:00Z", "an hour, 1 of them from 17 Dec 20:00"),
            ("2026-12-17T20:10:00Z", "2026-12-18T20:10:00Z", "an hour, 25 of them from 17 Dec 20:00"),
            ("2026-12-01T20:10:00Z", "2026-12-31T20:10:00Z", "a day, 31 of them from 1 Dec"),
            // 14 September 2026 is a Monday.
            ("2026-09-17T20:10:00Z", "2026-12-17T20:10:00Z", "a week, 14 of them from 14 Sep"),
            ("1970-01-01T00:00:00Z", "2026-12-17T00:00:00Z", "693 days, 31 of them from 11 Feb"),
        ];
        for (from, to, expected) in cases {
            let axis = axis(from, to);
            assert_eq!(
                format!("{}, {} of them from {}", axis.describe_length(), axis.count, axis.name_of(0)),
                expected
            );
            assert_eq!((axis.part_of(from.parse().unwrap()), axis.part_of(to.parse().unwrap())), (0, axis.count - 1));
        }
    }

    #[test]
    fn times_outside_the_axis_are_clamped() {
        let axis = axis("2026-12-01T00:00:00Z", "2026-12-11T00:00:00Z");
        assert_eq!((axis.part_of(Timestamp::MIN), axis.part_of(Timestamp::MAX)), (0, axis.count - 1));
        assert_eq!(axis.position_of(Timestamp::MIN), 0.0);
    }
}
