//! A human-readable duration for waits.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, Serializer};

/// Maximum wait in hours: a week.
const WAIT_HOURS_MAX: u64 = 7 * 24;

/// A duration to wait: `10m`, `90s`, `0s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Wait(Duration);

impl Wait {
    pub const ZERO: Self = Self(Duration::ZERO);

    #[must_use]
    pub const fn get(self) -> Duration {
        self.0
    }
}

impl FromStr for Wait {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let with_days = || text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
        let parsed = text.parse::<SignedDuration>().ok().or_else(with_days);
        match parsed.and_then(|duration| Duration::try_from(duration).ok()) {
            Some(duration) if duration <= Duration::from_secs(WAIT_HOURS_MAX * 3600) => Ok(Self(duration)),
            Some(_) => Err(format!("the duration `{text}` is too long, expected up to a week")),
            None if is_number(text) => Err(format!("the duration `{text}` has no unit, expected {text}s or {text}m")),
            None => Err(format!("invalid duration `{text}`, expected a number with a unit, such as 90s, 10m or 1d")),
        }
    }
}

pub(super) fn is_number(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<f64>().is_ok()
}

impl TryFrom<String> for Wait {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", SignedDuration::try_from(self.0).unwrap_or(SignedDuration::MAX))
    }
}

impl Serialize for Wait {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl JsonSchema for Wait {
    fn schema_name() -> Cow<'static, str> {
        "Wait".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "description": "A duration: `10m`, `90s`, `0s`.", "pattern": "^[^-]*[0-9]" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip_and_invalid_ones_are_rejected() {
        for text in ["10m", "1m 30s", "0s", "168h"] {
            assert_eq!(text.parse::<Wait>().map(|wait| wait.to_string()), Ok(text.to_owned()));
        }
        assert_eq!("1d".parse::<Wait>(), "24h".parse());
        for wrong in ["", "10", "-1s", "169h", "8d", "1 month", "soon"] {
            assert!(wrong.parse::<Wait>().is_err(), "{wrong:?}");
        }
    }
}
