//! A human-readable duration for waits.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::SignedDuration;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, Serializer};

/// Maximum wait in hours: a week.
const WAIT_HOURS_MAX: u64 = 7 * 24;

/// A duration to wait: `10m`, `90s`, `0s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Wait(Duration);

impl Wait {
    #[must_use]
    pub const fn get(self) -> Duration {
        self.0
    }
}

impl FromStr for Wait {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.parse::<SignedDuration>().ok().and_then(|duration| Duration::try_from(duration).ok());
        parsed
            .filter(|duration| *duration <= Duration::from_secs(WAIT_HOURS_MAX * 3600))
            .map(Self)
            .ok_or_else(|| format!("invalid duration `{text}`, expected up to a week, such as 10m, 90s or 0s"))
    }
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
        for wrong in ["", "10", "-1s", "169h", "soon"] {
            assert!(wrong.parse::<Wait>().is_err(), "{wrong:?}");
        }
    }
}
