//! A time that is given exactly, or as a range from which each run chooses one.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use support::text::millis;

use super::Wait;
use super::wait_duration::is_number;

/// What people write between the ends of a range, in place of `..`.
const OTHER_SEPARATORS: [&str; 6] = ["...", "..=", "…", " to ", "-", "–"];

/// `3s`, or `0s..20s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeRange {
    from: Wait,
    to: Wait,
}

impl TimeRange {
    pub const ZERO: Self = Self { from: Wait::ZERO, to: Wait::ZERO };

    #[must_use]
    pub fn longest(self) -> Duration {
        self.to.get()
    }

    /// Whether it has more than one time.
    #[must_use]
    pub fn varies(self) -> bool {
        self.from != self.to
    }

    /// Its ends in milliseconds, if it has more than one time.
    #[must_use]
    pub fn ends_ms(self) -> Option<[u64; 2]> {
        self.varies().then(|| [millis(self.from.get()), millis(self.to.get())])
    }

    /// The time at a position from 0 to 1, in milliseconds.
    #[must_use]
    pub fn ms_at(self, position: f64) -> u64 {
        let time = self.from.get() + (self.to.get() - self.from.get()).mul_f64(position);
        // Rounded, since a position such as 8.3333 % is slightly too small.
        millis(time + Duration::from_micros(500))
    }

    fn between(from: &str, to: &str) -> Result<Self, String> {
        let range = Self { from: from.trim().parse()?, to: to.trim().parse()? };
        if range.from.get() >= range.to.get() {
            return Err(format!("invalid range `{from}..{to}`, expected an earlier and a later time, such as 0s..20s"));
        }
        Ok(range)
    }

    /// The range that was probably meant by a text with another separator, or with a unit on its end only.
    fn meant_by(text: &str) -> Option<Self> {
        let (from, to) = OTHER_SEPARATORS.into_iter().chain([".."]).find_map(|separator| text.split_once(separator))?;
        let unit = to.trim_start_matches(|c: char| !c.is_alphabetic());
        let from = if is_number(from.trim()) { format!("{}{unit}", from.trim()) } else { from.to_owned() };
        Self::between(&from, to).ok()
    }
}

impl FromStr for TimeRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = match text.split_once("..") {
            Some((from, to)) => Self::between(from, to),
            None => text.parse().map(|time| Self { from: time, to: time }),
        };
        parsed.map_err(|error| match Self::meant_by(text) {
            Some(meant) => {
                format!("invalid range `{text}`, expected two times with units, joined by two dots: {meant}")
            }
            None => error,
        })
    }
}

impl fmt::Display for TimeRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.varies() { write!(f, "{}..{}", self.from, self.to) } else { write!(f, "{}", self.from) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_in_another_form_is_answered_with_the_right_one() {
        for text in ["1-5s", "1s-5s", "1..5s", "1s...5s", "1s..=5s", "1 to 5s", "1s – 5s"] {
            let error = text.parse::<TimeRange>().unwrap_err();
            assert!(error.ends_with("joined by two dots: 1s..5s"), "{text}: {error}");
        }
        assert!("1..5".parse::<TimeRange>().unwrap_err().contains("has no unit"));
    }

    #[test]
    fn a_position_chooses_a_time_between_the_ends() {
        let range: TimeRange = "2s..6s".parse().unwrap();
        assert_eq!([0.0, 0.25, 1.0].map(|position| range.ms_at(position)), [2000, 3000, 6000]);
        assert_eq!("3s".parse::<TimeRange>().unwrap().ms_at(0.9), 3000);
    }
}
