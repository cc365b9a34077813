//! YAML: the one file that imports serde_yaml, which is not maintained any more.

use std::collections::BTreeMap;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Reads one document.
pub(crate) fn value(bytes: &[u8]) -> Result<Value, String> {
    serde_yaml::from_slice(bytes).map_err(|error| error.to_string())
}

/// Reads all documents of a text.
pub(crate) fn values(text: &str) -> impl Iterator<Item = Result<Value, String>> + '_ {
    serde_yaml::Deserializer::from_str(text)
        .map(|document| Value::deserialize(document).map_err(|error| error.to_string()))
}

/// Writes a document.
pub(crate) fn text(value: &Value) -> String {
    serde_yaml::to_string(value).unwrap_or_default()
}

/// Reads the first document as a mapping of keys to a scalar or a list of scalars. Entries keep their order, and scalars
/// their spelling: `1.10` does not become `1.1`. That takes two passes, because serde_yaml returns the spelling only
/// when it is asked for a string, so the lists must be known beforehand.
pub(crate) fn flat_mapping(text: &str) -> Result<Vec<(String, Vec<String>)>, String> {
    let document = || serde_yaml::Deserializer::from_str(text).next().ok_or("expected a YAML document");
    let lists = BTreeMap::deserialize(document()?).map_err(|error| error.to_string())?;
    document()?.deserialize_map(FlatMapping(lists)).map_err(|error| error.to_string())
}

/// Reads the first document with its merge keys expanded, and every scalar but null as the string that it is spelt as.
/// Like [`flat_mapping`], this takes two passes.
pub(crate) fn spelt(text: &str) -> Result<Value, String> {
    let document = || serde_yaml::Deserializer::from_str(text).next().ok_or("expected a YAML document");
    let shape = Value::deserialize(document()?).map_err(|error| error.to_string())?;
    Spelt(&shape).deserialize(document()?).map_err(|error| error.to_string())
}

/// Reads a value again, given the result of the first pass.
struct Spelt<'a>(&'a Value);

impl<'de> DeserializeSeed<'de> for Spelt<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<Value, D::Error> {
        match self.0 {
            Value::Null => IgnoredAny::deserialize(value).map(|_| Value::Null),
            Value::Array(_) | Value::Object(_) => value.deserialize_any(self),
            _ => String::deserialize(value).map(Value::String),
        }
    }
}

impl<'de> Visitor<'de> for Spelt<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list or a mapping")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        (0..).map_while(|index| list.next_element_seed(Spelt(&self.0[index])).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            match (key.as_str(), map.next_value_seed(Spelt(&self.0[&key]))?) {
                ("<<", Value::Object(merged)) => fields.extend(merged),
                ("<<", Value::Array(all)) => {
                    fields.extend(all.iter().rev().filter_map(Value::as_object).flat_map(Map::clone))
                }
                (_, value) => drop(fields.insert(key, value)),
            }
        }
        Ok(fields.into())
    }
}

/// An absent value counts as an empty list. A nested mapping cuts the first pass short, and the second rejects it.
struct IsList(bool);

impl<'de> Deserialize<'de> for IsList {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        Ok(Self(Vec::<IgnoredAny>::deserialize(value).is_ok()))
    }
}

struct FlatMapping(BTreeMap<String, IsList>);

impl<'de> Visitor<'de> for FlatMapping {
    type Value = Vec<(String, Vec<String>)>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a mapping")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            let is_list = matches!(self.0.get(&key), Some(IsList(true)));
            entries.push((key, if is_list { map.next_value()? } else { vec![map.next_value()?] }));
        }
        Ok(entries)
    }
}
