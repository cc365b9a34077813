//! Reads YAML that is meant for another program, such as manifests for Kubernetes, and may hold several documents.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;

use serde::Deserialize as _;
use serde::de::{DeserializeOwned, DeserializeSeed, IgnoredAny};
use serde_json::{Map, Value};

use super::merge::Merged;
use super::visit::Seeker;
use super::{
    MAX_FLOW_STEPS, YamlError, bracket_cost, parser, paste, plain_type, position, syntax_error, without_bom,
    without_positions,
};

/// Maximum size of a small file's manifests after alias expansion, in bytes. Larger files may expand to twice their
/// size.
const MAX_MANIFEST_BYTES: usize = 4 * 1024 * 1024;

/// One document of a multi-document text, and the position of its first value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part<T> {
    /// Line, counted from 1.
    pub line: usize,
    /// Column in characters, counted from 1.
    pub column: usize,
    pub value: T,
}

/// Parses every document of a text meant for another program. Only invalid YAML and documents that are not a `T` are
/// rejected. The stricter rules of [`parse`](super::parse) for the harness's own files do not apply.
///
/// Returns `None` if the text has so much flow nesting that parsing would take too long.
///
/// # Errors
/// Fails at the first document that is not a well-formed `T`.
pub fn parse_all<T: DeserializeOwned>(text: &str, file: &str) -> Result<Option<Vec<Part<T>>>, YamlError> {
    parts(text, file, PhantomData::<T>)
}

/// As [`parse_all`], for manifests, which are read as kubectl reads them: merge keys (`<<: *common`) are merged, plain words
/// and numbers are those of YAML 1.1, and JSON objects may follow one another.
///
/// # Errors
/// Fails like [`parse_all`], and if aliases expand to much more than the size of the text.
pub fn parse_manifests(text: &str, file: &str) -> Result<Option<Vec<Part<Value>>>, YamlError> {
    // In concatenated files, each part may start with a byte order mark.
    let text = &without_bom(text).replace("\n\u{feff}", "\n");
    if let Some(objects) = json_objects(text) {
        return Ok(Some(objects));
    }
    let bytes_left = Cell::new(MAX_MANIFEST_BYTES.max(text.len().saturating_mul(2)));
    let read = parts(text, file, Merged { text, bytes_left: &bytes_left });
    read.map_err(|error| paste::fault(text, file).unwrap_or(error))
}

/// Parses a text that consists only of JSON objects.
fn json_objects(text: &str) -> Option<Vec<Part<Value>>> {
    let mut objects = serde_json::Deserializer::from_str(text).into_iter::<Map<String, Value>>();
    let (mut parts, mut place, mut end) = (Vec::new(), (1, 1), 0);
    while let Some(object) = objects.next() {
        let start = text.len() - text[end..].trim_start().len();
        place = position_after(place, &text[end..start]);
        parts.push(Part { line: place.0, column: place.1, value: Value::Object(object.ok()?) });
        end = objects.byte_offset();
        place = position_after(place, &text[start..end]);
    }
    (!parts.is_empty()).then_some(parts)
}

/// The line and column after `text`, given those of its start.
fn position_after((line, column): (usize, usize), text: &str) -> (usize, usize) {
    match text.rsplit_once('\n') {
        Some((before, last)) => (line + before.matches('\n').count() + 1, last.chars().count() + 1),
        None => (line, column + text.chars().count()),
    }
}

fn parts<T, S>(text: &str, file: &str, seed: S) -> Result<Option<Vec<Part<T>>>, YamlError>
where
    S: for<'de> DeserializeSeed<'de, Value = T> + Copy,
{
    let text = without_bom(text);
    // Valid JSON is always quick to parse, because `serde_json` rejects deep nesting.
    if bracket_cost::steps(text) > MAX_FLOW_STEPS && serde_json::from_str::<Value>(text).is_err() {
        return Ok(None);
    }
    let mut parts = Vec::new();
    for ((document, plain), sought) in parser(text).zip(parser(text)).zip(parser(text)) {
        if let Err(error) = IgnoredAny::deserialize(plain) {
            let (line, column) = position(&error);
            return Err(syntax_error(text, file, line, column, &error.to_string()));
        }
        let found = RefCell::new(false);
        let first = Seeker { path: &[], found: &found }.deserialize(sought).err().and_then(|error| error.location());
        let (line, column) = first.map_or((1, 1), |location| (location.line(), location.column()));
        let value = seed.deserialize(document).map_err(|error| {
            let raw = without_positions(&error.to_string());
            let (what, expected) = raw.split_once(", expected ").unwrap_or((&raw, ""));
            let yaml_error = YamlError::new(text, file, line, column, String::new(), plain_type(what));
            if expected.is_empty() { yaml_error } else { yaml_error.expected(plain_type(expected)) }
        })?;
        parts.push(Part { line, column, value });
    }
    Ok(Some(parts))
}
