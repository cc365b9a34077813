//! Reads values as kubectl does: merge keys (`<<: *common`) are expanded, and plain scalars follow YAML 1.1, so `yes`
//! is true and `0644` is octal.

use std::cell::Cell;
use std::fmt;

use serde::Deserialize as _;
use serde::de::{DeserializeSeed, Deserializer, Error, IntoDeserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

pub(super) const MERGE_KEY: &str = "<<";

/// Deserializes a value and expands its merge keys.
#[derive(Clone, Copy)]
pub(super) struct Merged<'s> {
    pub(super) text: &'s str,
    /// The remaining size budget. An alias costs as much as its target.
    pub(super) bytes_left: &'s Cell<usize>,
}

impl Merged<'_> {
    pub(super) fn consume_budget<E: Error>(self, bytes: usize) -> Result<(), E> {
        let left = self.bytes_left.get().checked_sub(bytes + 1);
        self.bytes_left.set(left.ok_or_else(|| E::custom("aliases (`*name`) expand to too much data"))?);
        Ok(())
    }

    /// Whether a scalar that the parser borrowed from the text is unquoted.
    pub(super) fn is_plain(self, scalar: &str) -> bool {
        let start = scalar.as_ptr().addr().checked_sub(self.text.as_ptr().addr());
        let before = start.and_then(|start| self.text.get(..start));
        before.is_some_and(|before| !before.ends_with(['"', '\'']) && !before.ends_with("!!str "))
    }
}

/// Parses a word that is a boolean in YAML 1.1, which Kubernetes and k3s use, but a string in YAML 1.2.
#[must_use]
pub fn parse_yaml11_bool(word: &str) -> Option<bool> {
    match word {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

/// Parses a plain scalar that is an integer only in YAML 1.1: `0644` is octal, `0080` cannot be, and `1_000` has a
/// separator.
fn number(word: &str) -> Option<i64> {
    let digits = word.replace('_', "");
    let is_octal = digits.trim_start_matches(['-', '+']).starts_with('0');
    let octal = i64::from_str_radix(&digits, 8).ok().filter(|_| is_octal);
    octal.or_else(|| digits.parse().ok()).filter(|_| !word.starts_with('_'))
}

impl<'de> DeserializeSeed<'de> for Merged<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($method:ident: $kind:ty),*) => {
        $(fn $method<E: Error>(self, value: $kind) -> Result<Value, E> {
            self.consume_budget(0)?;
            Value::deserialize(value.into_deserializer())
        })*
    };
}

impl<'de> Visitor<'de> for Merged<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a plain value")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128, visit_f64: f64);

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        self.consume_budget(text.len())?;
        Ok(text.into())
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Value, E> {
        if !self.is_plain(text) {
            return self.visit_str(text);
        }
        self.consume_budget(text.len())?;
        Ok(parse_yaml11_bool(text)
            .map(Value::from)
            .or_else(|| number(text).map(Value::from))
            .unwrap_or_else(|| text.into()))
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        self.consume_budget(0)?;
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        self.visit_unit()
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        self.consume_budget(0)?;
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(self)? {
            values.push(value);
        }
        Ok(Value::Array(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        self.consume_budget(0)?;
        let mut fields = Map::new();
        while let Some(key) = map.next_key_seed(self)? {
            let key = match key {
                Value::String(key) => key,
                Value::Bool(_) | Value::Number(_) => key.to_string(),
                _ => return Err(A::Error::custom("mapping keys must be strings")),
            };
            let value = map.next_value_seed(self)?;
            if key == MERGE_KEY {
                merge(value, &mut fields)?;
            } else {
                fields.insert(key, value);
            }
        }
        Ok(Value::Object(fields))
    }
}

/// Merges a mapping, or a list of mappings in which earlier ones take precedence. As in kubectl, merged fields override
/// the fields before the merge key, and are overridden by those after it.
fn merge<E: Error>(value: Value, fields: &mut Map<String, Value>) -> Result<(), E> {
    let merged = match value {
        Value::Array(list) => list,
        one => vec![one],
    };
    for one in merged.into_iter().rev() {
        let Value::Object(one) = one else {
            let message = format!("invalid value for `{MERGE_KEY}`, expected a mapping or a list of mappings");
            return Err(E::custom(message));
        };
        fields.extend(one);
    }
    Ok(())
}
