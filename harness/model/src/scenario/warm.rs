//! How a run starts: by booting machines, or by resuming machines that an earlier run has frozen.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::{Serialize, Serializer};

/// Whether a run resumes frozen machines, and at which point: `true`, `false` or `booted`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WarmStart {
    /// The run boots its own machines.
    #[default]
    No,
    /// The run resumes machines that have booted, and forms a new cluster on them.
    Booted,
    /// The run resumes a cluster that has formed.
    Formed,
}

impl fmt::Display for WarmStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::No => "false",
            Self::Booted => "booted",
            Self::Formed => "true",
        })
    }
}

impl FromStr for WarmStart {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "false" => Ok(Self::No),
            "booted" => Ok(Self::Booted),
            "true" => Ok(Self::Formed),
            _ => Err("expected true, false or booted".to_owned()),
        }
    }
}

impl Serialize for WarmStart {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Booted => serializer.collect_str(self),
            Self::No | Self::Formed => serializer.serialize_bool(*self == Self::Formed),
        }
    }
}

impl<'de> Deserialize<'de> for WarmStart {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BoolOrBooted;

        impl Visitor<'_> for BoolOrBooted {
            type Value = WarmStart;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("true, false or booted")
            }

            fn visit_bool<E: de::Error>(self, formed: bool) -> Result<WarmStart, E> {
                Ok(if formed { WarmStart::Formed } else { WarmStart::No })
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<WarmStart, E> {
                text.parse().map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
            }
        }

        deserializer.deserialize_any(BoolOrBooted)
    }
}

impl JsonSchema for WarmStart {
    fn schema_name() -> Cow<'static, str> {
        "WarmStart".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "How runs start: boot new machines (`false`), resume a frozen cluster (`true`), or resume frozen machines that have only `booted`.",
            "oneOf": [{ "type": "boolean" }, { "const": "booted" }],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warm_start_round_trips() {
        for start in [WarmStart::No, WarmStart::Booted, WarmStart::Formed] {
            assert_eq!(start.to_string().parse(), Ok(start));
            let text = serde_json::to_string(&start).unwrap();
            assert_eq!(serde_json::from_str::<WarmStart>(&text).unwrap(), start, "{text}");
        }
        let error = serde_json::from_str::<WarmStart>("\"boted\"").unwrap_err().to_string();
        assert!(error.contains("expected true, false or booted"), "{error}");
    }
}
