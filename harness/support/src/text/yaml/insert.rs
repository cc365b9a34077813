//! Adds a value to a document, and leaves the rest of its text as it is.

use serde_json::{Value, json};

use super::{Segment, find};

/// Inserts `value` under these keys, into the innermost mapping on that path that the text has.
///
/// Returns `None` if there is no such place. The caller must parse the result and compare it: through an alias, a merge
/// key or a repeated key, the insertion may have no effect, or more than one.
#[must_use]
pub fn insert(text: &str, keys: &[&str], value: &Value) -> Option<String> {
    let path: Vec<Segment> = keys.iter().map(|key| Segment::from(*key)).collect();
    let found = (0..=path.len()).rev().find_map(|depth| Some((depth, find(text, &path[..depth])?)));
    let (depth, (line, column)) = found.unwrap_or((0, (1, 1)));
    let line_start: usize = text.split_inclusive('\n').take(line - 1).map(str::len).sum();
    let in_line: usize = text[line_start..].chars().take(column - 1).map(char::len_utf8).sum();
    let (before, after) = text.split_at(line_start + in_line);
    let nested = |keys: &[&str]| keys.iter().rev().fold(value.clone(), |inner, key| json!({ *key: inner }));
    let (key, inner) = keys[depth..].split_first()?;
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    // JSON is YAML.
    let entry = format!("{}: {}", json!(key), nested(inner));
    let is_empty = |line: &str| matches!(line.split('#').next().map(str::trim), Some("" | "---"));
    Some(if text.lines().all(is_empty) {
        let end = if text.is_empty() || text.ends_with('\n') { "" } else { newline };
        format!("{text}{end}{entry}{newline}")
    } else if let Some(entries) = after.strip_prefix('{') {
        let comma = if entries.trim_start().starts_with('}') { "" } else { "," };
        format!("{before}{{{entry}{comma}{entries}")
    } else if before.ends_with(':') {
        format!("{before} {}{after}", nested(&keys[depth..]))
    } else {
        format!("{before}{entry}{newline}{}{after}", " ".repeat(column - 1))
    })
}
