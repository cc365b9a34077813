//! Reads the harness's source files, for the scripts that only a whole lab would send.

use std::fs;
use std::iter::Peekable;
use std::path::PathBuf;
use std::str::Chars;

/// The path of a file or folder below `harness/`.
pub(super) fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "..", name].iter().collect()
}

/// The text of a file below `harness/`.
pub(super) fn text(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// A Rust file without its tests and comment lines.
pub(super) fn code(name: &str) -> String {
    let text = text(name);
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// The string literal of a Rust file that contains `part`.
pub(super) fn literal(file: &str, part: &str) -> String {
    let mut found = literals(&code(file));
    found.retain(|literal| literal.contains(part));
    found.dedup();
    assert_eq!(found.len(), 1, "expected one string with `{part}` in {file}, found {found:?}");
    found.remove(0)
}

/// Like [`literal`], for a format string. `values` has the text for each placeholder, by what is between its braces.
pub(super) fn formatted(file: &str, part: &str, values: &[(&str, &str)]) -> String {
    let template = literal(file, part);
    let mut rest = template.chars().peekable();
    let mut script = String::new();
    while let Some(next) = rest.next() {
        let is_doubled = matches!(next, '{' | '}') && rest.next_if_eq(&next).is_some();
        if next != '{' || is_doubled {
            script.push(next);
            continue;
        }
        let name: String = rest.by_ref().take_while(|next| *next != '}').collect();
        let value = values.iter().find(|(known, _)| *known == name);
        script.push_str(value.unwrap_or_else(|| panic!("no value for {{{name}}} in {template}")).1);
    }
    script
}

/// The values of all string literals in Rust code.
fn literals(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut rest = code;
    while let Some((before, after)) = rest.split_once('"') {
        let is_character = before.ends_with('\'') && after.starts_with('\'');
        let before_hashes = before.trim_end_matches('#');
        if is_character {
            rest = after;
        } else if before_hashes.ends_with('r') {
            let end = format!("\"{}", &before[before_hashes.len()..]);
            let (raw, after) = after.split_once(&end).unwrap();
            found.push(raw.to_owned());
            rest = after;
        } else {
            let mut characters = after.chars().peekable();
            found.push(unescape(&mut characters));
            rest = &after[after.len() - characters.map(char::len_utf8).sum::<usize>()..];
        }
    }
    found
}

/// Reads a string literal up to its closing quote.
fn unescape(rest: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    while let Some(next) = rest.next().filter(|next| *next != '"') {
        if next != '\\' {
            value.push(next);
            continue;
        }
        match rest.next().unwrap() {
            '\n' => while rest.next_if(|next| next.is_whitespace()).is_some() {},
            'n' => value.push('\n'),
            't' => value.push('\t'),
            'r' => value.push('\r'),
            '0' => value.push('\0'),
            other => value.push(other),
        }
    }
    value
}
