//! A share of one CPU.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// A share of one CPU, in steps of a thousandth: `10%`, `0.5%`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Share {
    thousandths: u16,
}

impl Share {
    /// The share as a number above 0, up to 1.
    #[must_use]
    pub fn get(self) -> f64 {
        f64::from(self.thousandths) / 1000.0
    }
}

impl TryFrom<String> for Share {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let percent = text.strip_suffix('%').and_then(|number| number.trim_end().parse::<f64>().ok());
        match percent.filter(|percent| (0.1..=100.0).contains(percent)) {
            Some(percent) => Ok(Self { thousandths: (percent * 10.0).round() as u16 }),
            None => Err(format!("invalid share of a CPU `{text}`, expected 0.1% to 100%")),
        }
    }
}

impl From<Share> for String {
    fn from(share: Share) -> Self {
        share.to_string()
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", f64::from(self.thousandths) / 10.0)
    }
}

impl JsonSchema for Share {
    fn schema_name() -> Cow<'static, str> {
        "Share".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "description": "A share of one CPU: `10%`.", "pattern": "^[0-9.]+ ?%$" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_round_trip_and_invalid_ones_are_rejected() {
        for (text, share) in [("0.1%", 0.001), ("2.5%", 0.025), ("100%", 1.0)] {
            let parsed = Share::try_from(text.to_owned()).unwrap();
            assert_eq!(parsed.to_string(), text);
            assert!((parsed.get() - share).abs() < 1e-9);
        }
        for wrong in ["", "10", "0%", "101%", "-5%", "NaN%"] {
            assert!(Share::try_from(wrong.to_owned()).is_err(), "{wrong:?}");
        }
    }
}
