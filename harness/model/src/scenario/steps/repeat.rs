//! The argument of a `repeat` step.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::scenario::Wait;

/// How often the steps under `during` run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    Rounds(u32),
    /// New rounds begin for this long. It is not extended on slow hosts.
    For(Wait),
}

impl Repeat {
    pub const ROUNDS_MAX: u32 = 10_000;
}

impl Serialize for Repeat {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Rounds(rounds) => rounds.serialize(serializer),
            Self::For(time) => time.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Repeat {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RepeatVisitor)
    }
}

struct RepeatVisitor;

impl de::Visitor<'_> for RepeatVisitor {
    type Value = Repeat;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1 to {} rounds, or a duration such as 10m", Repeat::ROUNDS_MAX)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Repeat, E> {
        match u32::try_from(number) {
            Ok(rounds @ 1..=Repeat::ROUNDS_MAX) => Ok(Repeat::Rounds(rounds)),
            _ => Err(E::invalid_value(de::Unexpected::Unsigned(number), &self)),
        }
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Repeat, E> {
        match text.parse::<Wait>() {
            Ok(time) if !time.get().is_zero() => Ok(Repeat::For(time)),
            _ => Err(E::invalid_value(de::Unexpected::Str(text), &self)),
        }
    }
}

impl schemars::JsonSchema for Repeat {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Repeat".into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "description": "A number of rounds, or a duration.",
            "anyOf": [{"type": "integer", "minimum": 1, "maximum": Self::ROUNDS_MAX}, generator.subschema_for::<Wait>()],
        })
    }
}
