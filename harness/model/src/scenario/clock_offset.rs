//! By how much a machine's clock is wrong.

use std::borrow::Cow;
use std::fmt;

use jiff::{SignedDuration, Span, SpanRelativeTo};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

const DAY_S: i64 = 24 * 3600;
/// The largest offset in days. A clock that is this far behind is still after 1970.
const DAYS_MAX: i64 = 20_000;

/// How far a clock is ahead or behind, in whole seconds: `+1h`, `-400d`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClockOffset {
    seconds: i64,
}

impl ClockOffset {
    /// The offset in seconds; negative for a clock that is behind. Never zero.
    #[must_use]
    pub const fn seconds(self) -> i64 {
        self.seconds
    }
}

impl TryFrom<String> for ClockOffset {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let span = text.parse::<Span>().ok();
        let offset = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
        match offset.filter(|offset| offset.subsec_nanos() == 0).map(|offset| offset.as_secs()) {
            Some(seconds) if (1..=DAYS_MAX * DAY_S).contains(&seconds.saturating_abs()) => Ok(Self { seconds }),
            _ => Err(format!("invalid clock offset `{text}`, expected 1s to {DAYS_MAX}d, such as +1h or -400d")),
        }
    }
}

impl From<ClockOffset> for String {
    fn from(offset: ClockOffset) -> Self {
        offset.to_string()
    }
}

impl fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, seconds) = (if self.seconds < 0 { '-' } else { '+' }, self.seconds.abs());
        match seconds % DAY_S {
            0 => write!(f, "{sign}{}d", seconds / DAY_S),
            _ => write!(f, "{sign}{:#}", SignedDuration::from_secs(seconds)),
        }
    }
}

impl JsonSchema for ClockOffset {
    fn schema_name() -> Cow<'static, str> {
        "ClockOffset".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let description = "How far a clock is ahead or behind: `+1h`, `-400d`.";
        json_schema!({ "type": "string", "description": description, "pattern": "[0-9]" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_round_trip_and_invalid_ones_are_rejected() {
        for (text, seconds) in [("+1h", 3600), ("-400d", -400 * DAY_S), ("-1m 30s", -90)] {
            let offset = ClockOffset::try_from(text.to_owned()).unwrap();
            assert_eq!((offset.seconds(), offset.to_string().as_str()), (seconds, text));
        }
        for wrong in ["", "10", "0s", "500ms", "1y", "20001d"] {
            assert!(ClockOffset::try_from(wrong.to_owned()).is_err(), "{wrong:?}");
        }
    }
}
