//! YAML: the one file that imports serde_yaml, which is not maintained any more.

use std::collections::BTreeMap;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;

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
