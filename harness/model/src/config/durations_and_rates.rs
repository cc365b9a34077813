//! Human-readable durations and rates, in the file and on the command line.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, Serializer};

/// The maximum age in days: ten years.
const DAYS_MAX: i64 = 3650;

/// A duration in which a day is 24 hours: `7d`, `12h`, `4w`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct Age(SignedDuration);

impl Age {
    #[must_use]
    pub const fn days(days: u16) -> Self {
        Self(SignedDuration::from_hours(days as i64 * 24))
    }

    /// The point in time that is this long before `time`.
    #[must_use]
    pub fn before(self, time: Timestamp) -> Timestamp {
        time.checked_sub(self.0).unwrap_or(Timestamp::MIN)
    }
}

impl FromStr for Age {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let span = text.parse::<Span>().ok();
        let length = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
        length
            .filter(|length| length.is_positive() && *length <= SignedDuration::from_hours(DAYS_MAX * 24))
            .map(Self)
            .ok_or_else(|| format!("invalid duration `{text}`, expected a duration such as 7d, 12h or 4w"))
    }
}

impl TryFrom<String> for Age {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl fmt::Display for Age {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let minutes = self.0.as_mins();
        let (count, unit) = match minutes {
            _ if minutes % (24 * 60) == 0 => (minutes / (24 * 60), "day"),
            _ if minutes % 60 == 0 => (minutes / 60, "hour"),
            _ => (minutes, "minute"),
        };
        f.write_str(&support::text::count_of(count, unit))
    }
}

impl Serialize for Age {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl JsonSchema for Age {
    fn schema_name() -> Cow<'static, str> {
        "Age".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "description": "A duration: `7d`, `12h`, `4w`.", "pattern": "^[^-]*[0-9]" })
    }
}

/// A share of runs, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(try_from = "f64")]
pub struct Rate(f64);

impl Rate {
    /// From 0 to 1.
    #[must_use]
    pub const fn get(self) -> f64 {
        self.0
    }
}

impl TryFrom<f64> for Rate {
    type Error = String;

    fn try_from(rate: f64) -> Result<Self, Self::Error> {
        let valid = (0.0..=1.0).contains(&rate).then_some(Self(rate));
        valid.ok_or_else(|| format!("invalid rate `{rate}`, expected a number from 0 to 1, such as 0.3 for 30%"))
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse()
            .unwrap_or(f64::NAN)
            .try_into()
            .map_err(|_| "expected a rate from 0 to 1, such as 0.3 for 30%".to_owned())
    }
}

impl JsonSchema for Rate {
    fn schema_name() -> Cow<'static, str> {
        "Rate".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "number", "description": "A share of runs, from 0 to 1.", "minimum": 0, "maximum": 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_parsed_and_displayed() {
        let display = |text: &str| text.parse::<Age>().map(|age| age.to_string());
        assert_eq!(display("7d"), Ok("7 days".to_owned()));
        assert_eq!(display("4w"), Ok("28 days".to_owned()));
        assert_eq!(display("24h"), Ok("1 day".to_owned()));
        assert_eq!(display("1d 12h"), Ok("36 hours".to_owned()));
        assert_eq!(display("90m"), Ok("90 minutes".to_owned()));
        for wrong in ["", "7", "-7d", "0d", "3651d", "1 month", "soon"] {
            assert!(display(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn rate_rejects_percentages() {
        assert_eq!("0.3".parse::<Rate>().map(Rate::get), Ok(0.3));
        for wrong in ["30", "30 %", "-0.1", "NaN", ""] {
            assert!(wrong.parse::<Rate>().is_err(), "{wrong:?}");
        }
    }
}
