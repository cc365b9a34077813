//! Text input and output: parses YAML ([`yaml`]), decodes files ([`encoding`]), redacts secrets ([`redact`]), escapes
//! terminal control sequences ([`mod@printable`]), and formats durations and counts.
//!
//! Architecture invariant: pure, and depends on no other crate of this workspace.

pub mod encoding;
mod human_units;
pub mod printable;
pub mod redact;
mod string_type;
pub mod yaml;

pub use human_units::{count_of, human_ms, millis, percent};

/// An error and what caused it, outermost first.
pub fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    // Bounded in case an error lists itself as its source.
    std::iter::successors(Some(error), |error| error.source()).take(16)
}

/// Wraps a text into lines of at most `columns` characters. A longer word gets its own line.
#[must_use]
pub fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= columns => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Shortens a text to `chars_max` characters by leaving out its middle. A chain of errors has its cause at the end.
#[must_use]
pub fn shorten(text: &str, chars_max: usize) -> String {
    let chars = text.chars().count();
    if chars <= chars_max {
        return text.to_owned();
    }
    let kept = chars_max.saturating_sub(1);
    let start = kept * 2 / 5;
    text.chars().take(start).chain(['…']).chain(text.chars().skip(chars - (kept - start))).collect()
}

/// Bytes as lowercase hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut out, byte| {
        // Writing to a string cannot fail.
        let _ = write!(out, "{byte:02x}");
        out
    })
}

/// Names in backticks, sorted, each once, and separated by commas.
#[must_use]
pub fn quoted_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names = std::collections::BTreeSet::from_iter(names);
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
