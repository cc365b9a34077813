//! What a machine's hardware clock shows after a power cut.

use std::borrow::Cow;

use jiff::{SignedDuration, Timestamp};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::ClockOffset;

const LOST: &str = "lost";
/// The certificate with which the harness uses the API expires after a year.
const DAYS_MAX: i64 = 360;

/// `lost`, or an offset such as `+6h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum HardwareClock {
    /// It has no battery, and starts again at 1970.
    Lost,
    /// It has gone on for this long, as in an outage of that length.
    Moved(ClockOffset),
}

impl HardwareClock {
    /// What a clock shows afterwards, if it showed `before`.
    #[must_use]
    pub fn time_after(self, before: Timestamp) -> Timestamp {
        let Self::Moved(offset) = self else { return Timestamp::UNIX_EPOCH };
        before.checked_add(SignedDuration::from_secs(offset.seconds())).unwrap_or(Timestamp::MAX)
    }
}

impl TryFrom<String> for HardwareClock {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text == LOST {
            return Ok(Self::Lost);
        }
        match ClockOffset::try_from(text.clone()) {
            Ok(offset) if (1..=DAYS_MAX * 24 * 3600).contains(&offset.seconds()) => Ok(Self::Moved(offset)),
            _ => Err(format!("invalid hardware clock `{text}`, expected `{LOST}`, or +1s to +{DAYS_MAX}d")),
        }
    }
}

impl From<HardwareClock> for String {
    fn from(clock: HardwareClock) -> Self {
        match clock {
            HardwareClock::Lost => LOST.to_owned(),
            HardwareClock::Moved(offset) => offset.to_string(),
        }
    }
}

impl JsonSchema for HardwareClock {
    fn schema_name() -> Cow<'static, str> {
        "HardwareClock".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let description = "`lost` for a clock that starts again at 1970, or how far it has moved: `+6h`.";
        json_schema!({ "type": "string", "description": description, "pattern": "^lost$|[0-9]" })
    }
}
