//! Answers two mistakes that the types of a scenario cannot: a known key in the wrong place, and a key without a value.

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;
use support::text::yaml::{self, Segment, YamlError};

use super::check::Document;
use super::steps::{INSTEAD_OF_TIME, NO_TIME, StepText};
use super::{Scenario, ScenarioNode};
use crate::examples;

/// The keys whose values are lists of nodes or of steps.
const LISTS: [&str; 5] = ["nodes", "before_k3s", "install", "steps", "during"];
/// Keys that may be empty: the first changes nothing, and the second has a warning of its own.
const MAY_BE_EMPTY: [&str; 2] = ["description", "install"];
/// Each warning reads the file again to find its line.
const WARNINGS_MAX: usize = 10;

/// Parses a scenario or a file of steps.
pub(super) fn parse<T: DeserializeOwned>(doc: Document<'_>) -> Result<T, YamlError> {
    yaml::parse_with_examples(doc.text, doc.file, examples::SCENARIO).map_err(say_where_it_belongs)
}

fn say_where_it_belongs(error: YamlError) -> YamlError {
    if error.message.starts_with("unknown variant `kill`") {
        return YamlError { suggestion: None, ..error.expected("the fault `kill: k3s`") };
    }
    let key = error.message.strip_prefix("unknown field `").and_then(|rest| rest.strip_suffix('`'));
    // Any other mapping, such as that of `image`, has keys of its own.
    let is_list = |part: &str| part.split_once('[').is_some_and(|(name, _)| LISTS.contains(&name));
    let key = key.filter(|_| error.path.rsplit('.').nth(1).is_none_or(is_list));
    if key == Some("sleep") && error.path.contains('[') && !error.path.starts_with("nodes") {
        return YamlError { message: NO_TIME.into(), suggestion: None, ..error.expected(INSTEAD_OF_TIME) };
    }
    // `node` is a verb, but at the top level it more likely means `nodes`.
    let key = key.filter(|key| !error.suggestion.as_deref().is_some_and(|meant| yaml::is_typo(key, meant)));
    match key.and_then(place_of) {
        Some(place) => YamlError { suggestion: None, ..error.expected(place) },
        None => error,
    }
}

/// Where a key can be, with an example.
fn place_of(key: &str) -> Option<String> {
    let example = examples::SCENARIO.iter().find(|(name, _)| *name == key);
    let entry = format!("{key}: {}", example.map_or("…", |(_, value)| value));
    let in_step = if key == "repeat" { format!("{entry}, during: […]") } else { format!("{entry}, …") };
    let places = [
        has_key::<Scenario>(key).then(|| "at the top level of the scenario".to_owned()),
        has_key::<ScenarioNode>(key).then(|| format!("on a node: `nodes: [{{{entry}, …}}]`")),
        has_key::<StepText>(key).then(|| format!("in a step: `steps: [{{{in_step}}}]`")),
    ];
    let places: Vec<String> = places.into_iter().flatten().collect();
    (!places.is_empty()).then(|| format!("`{key}` {}", places.join(", or ")))
}

fn has_key<T: JsonSchema>(key: &str) -> bool {
    schemars::schema_for!(T).get("properties").is_some_and(|properties| properties.get(key).is_some())
}

/// Warnings about the keys of a scenario, its nodes and its steps that have no value, and so no effect.
pub(super) fn keys_without_value(doc: Document<'_>) -> Result<Vec<String>, YamlError> {
    let mut paths = Vec::new();
    find_empty(&yaml::parse(doc.text, doc.file)?, &[], &mut paths);

    let warning = |path: &Vec<Segment>| {
        let (line, _) = yaml::locate(doc.text, path).unwrap_or((1, 1));
        format!("{}:{line}: `{}` has no value, and is ignored", doc.file, yaml::show_path(path))
    };
    Ok(paths.iter().take(WARNINGS_MAX).map(warning).collect())
}

fn find_empty(mapping: &Value, place: &[Segment], found: &mut Vec<Vec<Segment>>) {
    for (key, value) in mapping.as_object().into_iter().flatten() {
        let path = [place, &[key.as_str().into()]].concat();
        match value {
            Value::Null if !MAY_BE_EMPTY.contains(&key.as_str()) => found.push(path),
            Value::Array(items) if LISTS.contains(&key.as_str()) => {
                for (index, item) in items.iter().enumerate() {
                    find_empty(item, &[&path[..], &[index.into()]].concat(), found);
                }
            }
            _ => {}
        }
    }
}
