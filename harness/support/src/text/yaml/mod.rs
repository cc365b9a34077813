//! Parses YAML into typed values, with actionable error messages.
//!
//! This is the only file of the harness that depends on the YAML crate. Every document passes three gates:
//!
//! 1. a scan of the raw text (size, flow nesting), because the parser itself is quadratic in nesting depth;
//! 2. a walk over the whole document that knows no types: duplicate keys (in free-form maps too), depth, aliases that
//!    expand to too much, tags, keys that are not scalars;
//! 3. the typed deserialisation, whose errors are given the field's path, what was expected and a did-you-mean.
//!
//! Semantic checks made later by the caller point at the text through [`YamlError::at`], which finds the line and column
//! of a path by walking the document again (the success path pays nothing for positions).

use std::cell::RefCell;

use serde::Deserialize as _;
use serde::de::{DeserializeOwned, DeserializeSeed, IgnoredAny};

mod bracket_cost;
mod error;
mod go_struct;
mod insert;
mod merge;
mod multi_document;
mod paste;
mod quoted;
mod visit;

pub use error::{Segment, YamlError, show_path};
pub use go_struct::{GoType, parse_go};
pub use insert::insert;
pub use merge::parse_yaml11_bool;
pub use multi_document::{Part, parse_all, parse_manifests};
pub use paste::{fault as paste_fault, space_lookalike};
use quoted::Quoted;
use visit::{Seeker, WalkState, Walker};

/// Largest document accepted, in bytes.
pub const MAX_DOCUMENT_BYTES: usize = 128 * 1024;
/// Deepest nesting of mappings and lists accepted.
pub const MAX_DEPTH: usize = 32;
/// Maximum number of keys, scalars, lists and mappings in a document after alias expansion.
pub const MAX_NODES: usize = 20_000;
/// Maximum parser steps for flow nesting. The parser checks every open `[` and `{` for every token, so openers times
/// separators is an upper bound, even if some are in quotes or comments. This many steps take a few tenths of a second.
/// A scenario with all its steps in braces needs a few million.
const MAX_FLOW_STEPS: usize = 200_000_000;
/// Minimum similarity (0 to 1) for a name to count as a typo of another.
const TYPO_SIMILARITY_MIN: f64 = 0.75;
const PLAIN_KEY: &str = "a plain key";

/// Reads exactly one YAML document of type `T`.
///
/// `file` is only a name for messages. The caller has already turned the bytes into UTF-8; a leading byte order mark is
/// skipped.
///
/// # Errors
/// Fails unless the text is exactly one well-formed document of type `T`. The module documentation lists further
/// checks.
pub fn parse<T: DeserializeOwned>(text: &str, file: &str) -> Result<T, YamlError> {
    let text = without_bom(text);
    let read = || {
        scan(text, file)?;
        walk(text, file)?;
        // Any further documents are empty, or `walk` would have rejected them.
        let first = parser(text).next().unwrap_or_else(|| parser(text));
        serde_path_to_error::deserialize(Quoted(first))
            .map_err(|error| typed_error(text, file, &segments(error.path()), error.inner()))
    };
    // If there are pasted Markdown fences or unusual spaces, report those instead of the parser's error.
    read().map_err(|error| paste::fault(text, file).unwrap_or(error))
}

/// Correct values, in YAML, by key. The first entry that matches applies: `name` matches anywhere, `nodes.name` in
/// `nodes`, and `/name` at the top level.
pub type Examples = &'static [(&'static str, &'static str)];

/// Like [`parse`], but an error about a missing value, or one of the wrong type, shows a correct one.
pub fn parse_with_examples<T: DeserializeOwned>(text: &str, file: &str, examples: Examples) -> Result<T, YamlError> {
    parse(text, file).map_err(|error| {
        let Some(example) = example_for(&error, examples) else { return error };
        let expected = format!("{}; for example `{example}`", error.expected.as_deref().unwrap_or("a value"));
        error.expected(expected)
    })
}

/// Finds the example for the key that an error is about, or else for its nearest parent.
fn example_for(error: &YamlError, examples: Examples) -> Option<String> {
    let missing = error.message.strip_prefix("missing field `").map(|key| key.trim_end_matches('`'));
    if missing.is_none() && !error.message.starts_with("invalid type") {
        return None;
    }
    let keys = error.path.split('.').filter_map(|key| key.split('[').next()).filter(|key| !key.is_empty());
    let keys: Vec<&str> = keys.chain(missing).collect();
    // A list of all valid values needs no example, least of all a parent's.
    let lists_values = error.expected.as_deref().is_some_and(|all| all.starts_with("one of") || all == "true or false");
    let shortest = if lists_values { keys.len().max(1) } else { 1 };
    (shortest..=keys.len()).rev().find_map(|depth| {
        let path = format!("/{}", keys[..depth].join("."));
        let is_match =
            |key: &str| path.strip_suffix(key).is_some_and(|rest| rest.is_empty() || rest.ends_with(['/', '.']));
        let (_, value) = examples.iter().find(|(key, _)| is_match(key))?;
        Some(format!("{}: {value}", keys[depth - 1]))
    })
}

/// Like [`parse`], for a machine-generated document, in which every value must be written out in place.
///
/// Anchors, aliases, merge keys, tags and directives are refused. They are recognised by their characters anywhere in the
/// text, even in comments and quotes: Base64, addresses and names need none of these.
///
/// # Errors
/// Fails like [`parse`], and at the first such character.
pub fn parse_plain<T: DeserializeOwned>(text: &str, file: &str) -> Result<T, YamlError> {
    const REFUSED: [(char, &str); 5] = [
        ('&', "an anchor (`&`)"),
        ('*', "an alias (`*`)"),
        ('!', "a tag (`!`)"),
        ('<', "a merge key (`<`)"),
        ('%', "a directive (`%`)"),
    ];
    let text = without_bom(text);
    for (number, line) in text.lines().enumerate() {
        let found = line.chars().enumerate().find_map(|(column, character)| {
            REFUSED.iter().find(|(refused, _)| *refused == character).map(|(_, what)| (column, what))
        });
        if let Some((column, what)) = found {
            let error = YamlError::new(
                text,
                file,
                number + 1,
                column + 1,
                String::new(),
                format!("{what} is not allowed here"),
            );
            return Err(error.expected("only literal values"));
        }
    }
    parse(text, file)
}

/// Finds line and column (both from 1) of the value at `path`, or of the deepest parent that is in the text.
#[must_use]
pub fn locate(text: &str, path: &[Segment]) -> Option<(usize, usize)> {
    let text = without_bom(text);
    (0..=path.len()).rev().find_map(|depth| find(text, &path[..depth]))
}

/// Finds the one-based line and column of the value at `path`, if it is in the text.
#[must_use]
pub fn find(text: &str, path: &[Segment]) -> Option<(usize, usize)> {
    let text = without_bom(text);
    // The marker error raised at the wanted node carries the node's position; any other error means "not there".
    let found = RefCell::new(false);
    let error = Seeker { path, found: &found }.deserialize(serde_yaml::Deserializer::from_str(text)).err()?;
    let location = error.location()?;
    found.borrow().then_some((location.line(), location.column()))
}

fn segments(path: &serde_path_to_error::Path) -> Vec<Segment> {
    use serde_path_to_error::Segment as Step;
    path.iter()
        .filter_map(|step| match step {
            Step::Seq { index } => Some(Segment::Index(*index)),
            Step::Map { key } => Some(Segment::Key(key.clone())),
            Step::Enum { variant } => Some(Segment::Key(variant.clone())),
            Step::Unknown => None,
        })
        .collect()
}

/// The candidate closest to what was given, if it is close enough to be a typo.
#[must_use]
pub fn closest<'a>(given: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let given = given.to_lowercase();
    let score = |candidate: &str| {
        let candidate = candidate.to_lowercase();
        let score = strsim::jaro_winkler(&given, &candidate);
        // Jaro-Winkler misses transposed letters in three-letter words such as `rnu`.
        if is_typo(&given, &candidate) { score.max(TYPO_SIMILARITY_MIN) } else { score }
    };
    candidates
        .into_iter()
        .map(|candidate| (score(candidate), candidate))
        .filter(|(score, _)| *score >= TYPO_SIMILARITY_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, candidate)| candidate.to_owned())
}

/// Whether two words of three or more letters differ by one typo: a letter is missing, added, wrong or swapped with the
/// next.
#[must_use]
pub fn is_typo(given: &str, meant: &str) -> bool {
    given.len().min(meant.len()) >= 3 && strsim::osa_distance(given, meant) == 1
}

/// The parser over a text, document by document.
fn parser(text: &str) -> serde_yaml::Deserializer<'_> {
    serde_yaml::Deserializer::from_str(text)
}

fn without_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// Gate 1: the raw text.
fn scan(text: &str, file: &str) -> Result<(), YamlError> {
    let whole_file = |message: String, expected: String| {
        let error = YamlError::new(text, file, 1, 1, String::new(), message).expected(expected);
        Err(YamlError { source_line: Box::default(), ..error })
    };
    if text.len() > MAX_DOCUMENT_BYTES {
        let message = format!("the file is too large ({} bytes)", text.len());
        return whole_file(message, format!("at most {MAX_DOCUMENT_BYTES} bytes"));
    }
    if text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#') || line.trim() == "---") {
        return whole_file("the file is empty".to_owned(), "one YAML document".to_owned());
    }
    if bracket_cost::steps(text) > MAX_FLOW_STEPS {
        let message = "too many `[` and `{` in one file".to_owned();
        return whole_file(message, "lists and mappings in block style".to_owned());
    }
    for (number, line) in text.lines().enumerate() {
        let is_refused = |character: char| character.is_control() && !"\t\r\u{85}".contains(character);
        if let Some((column, character)) = line.chars().enumerate().find(|(_, character)| is_refused(*character)) {
            let message = format!("unexpected control character U+{:04X}", u32::from(character));
            let error = YamlError::new(text, file, number + 1, column + 1, String::new(), message);
            return Err(error.expected("printable text"));
        }
    }
    Ok(())
}

/// Gate 2: the document without its types.
fn walk(text: &str, file: &str) -> Result<(), YamlError> {
    let state = RefCell::new(WalkState::default());
    let mut documents = parser(text);
    if let Some(document) = documents.next()
        && let Err(error) = (Walker { state: &state }).deserialize(document)
    {
        return Err(walk_error(text, file, &state, &error));
    }
    for (document, sought) in documents.zip(parser(text).skip(1)) {
        // A last line `---` begins a document with nothing in it.
        if matches!(Option::<IgnoredAny>::deserialize(document), Ok(None)) {
            continue;
        }
        // The seeker fails at the document's first node, and its error has the position.
        let found = RefCell::new(false);
        let position = Seeker { path: &[], found: &found }.deserialize(sought).err().and_then(|e| e.location());
        let (line, column) = position.map_or((1, 1), |l| (l.line(), l.column()));
        let message = "a second document is not allowed".to_owned();
        return Err(YamlError::new(text, file, line, column, String::new(), message).expected("exactly one document"));
    }
    Ok(())
}

fn walk_error(text: &str, file: &str, state: &RefCell<WalkState>, error: &serde_yaml::Error) -> YamlError {
    let (line, column) = position(error);
    let state = state.borrow();
    match &state.problem {
        Some((message, expected)) => {
            let yaml_error = YamlError::new(text, file, line, column, show_path(&state.path), message.clone());
            match expected {
                Some(expected) => yaml_error.expected(expected.clone()),
                None => yaml_error,
            }
        }
        None => {
            let raw = error.to_string();
            if raw.contains(PLAIN_KEY) {
                let message = "a list or mapping cannot be used as a key".to_owned();
                return YamlError::new(text, file, line, column, show_path(&state.path), message).expected(PLAIN_KEY);
            }
            let error = syntax_error(text, file, line, column, &raw);
            // The line may belong to a secret value, which only its path shows.
            let in_path = YamlError::new(text, file, error.line, 1, show_path(&state.path), String::new());
            YamlError { source_line: in_path.source_line, ..error }
        }
    }
}

/// An error of the YAML parser itself.
fn syntax_error(text: &str, file: &str, line: usize, column: usize, raw: &str) -> YamlError {
    // An unclosed bracket or quote is only noticed at the end of the file. Its start is the more useful position.
    let is_at_end = line > text.lines().count();
    let (line, column) = last_position(raw).filter(|_| is_at_end).unwrap_or((line, column));
    let source = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let indent: String = source.chars().take_while(|c| c.is_whitespace()).collect();
    let tab = indent.chars().position(|c| c == '\t');
    match tab {
        Some(tab) => {
            let message = "tabs are not allowed in indentation".to_owned();
            YamlError::new(text, file, line, tab + 1, String::new(), message).expected("spaces")
        }
        None => {
            let message = format!("invalid YAML: {}", without_positions(raw));
            let error = YamlError::new(text, file, line, column, String::new(), message);
            // The second `: ` of a line, as in `run: curl -H "Host: a"`. An error at the first would indicate bad
            // indentation.
            let is_second =
                source.char_indices().nth(column.saturating_sub(1)).is_some_and(|(at, _)| source[..at].contains(": "));
            if is_second && raw.contains("mapping values are not allowed") {
                return error.expected("quotes ('…') around a value that contains `: `, or a block scalar (`|`)");
            }
            error
        }
    }
}

fn position(error: &serde_yaml::Error) -> (usize, usize) {
    error.location().map_or((1, 1), |location| (location.line(), location.column()))
}

/// The last ` at line 3 column 5` in an error of the parser: where the construct it was reading began.
fn last_position(raw: &str) -> Option<(usize, usize)> {
    let (_, tail) = raw.rsplit_once(" at line ")?;
    let (line, column) = tail.split_once(" column ")?;
    Some((line.parse().ok()?, column.parse().ok()?))
}

/// Removes the parser's ` at line 3 column 5` notes, since our error header already has the position.
fn without_positions(raw: &str) -> String {
    let mut out = String::new();
    let mut rest = raw;
    while let Some(start) = rest.find(" at line ") {
        let tail = &rest[start + " at line ".len()..];
        let after_line = tail.trim_start_matches(|c: char| c.is_ascii_digit());
        let Some(after) = after_line.strip_prefix(" column ") else {
            out.push_str(&rest[..start + " at line ".len()]);
            rest = tail;
            continue;
        };
        out.push_str(&rest[..start]);
        rest = after.trim_start_matches(|c: char| c.is_ascii_digit());
    }
    out.push_str(rest);
    out
}

/// Gate 3's errors: split serde's sentence into message, expectation and did-you-mean.
fn typed_error(text: &str, file: &str, path: &[Segment], error: &serde_yaml::Error) -> YamlError {
    let (mut line, mut column) = position(error);
    let segments = path;
    let path = show_path(path);
    let raw = without_positions(&error.to_string());
    // The parser prefixes its own form of the path, which is never more specific than ours.
    let message = match raw.split_once(": ") {
        Some((prefix, rest)) if !prefix.is_empty() && path.starts_with(prefix) => rest.to_owned(),
        _ => raw,
    };
    // The parser reports a value that is rejected after reading (`try_from`, `from_str`) at the start of its mapping,
    // so look up its real position. For unknown and missing fields, the parser's position is already right.
    if !message.starts_with("unknown field") && !message.starts_with("missing field") {
        (line, column) = find(text, segments).unwrap_or((line, column));
    }
    let names = |expected: &str| -> Vec<String> { expected.split('`').skip(1).step_by(2).map(str::to_owned).collect() };
    match message
        .rsplit_once(", expected ")
        .filter(|_| message.starts_with("invalid type"))
        .or(message.split_once(", expected "))
    {
        Some((head, expected)) => {
            let given = head.split('`').nth(1).unwrap_or_default().to_owned();
            let candidates = if head.starts_with("invalid type") { Vec::new() } else { names(expected) };
            let yaml_error =
                YamlError::new(text, file, line, column, path, plain_type(head)).expected(plain_type(expected));
            yaml_error.did_you_mean(&given, candidates.iter().map(String::as_str))
        }
        None => YamlError::new(text, file, line, column, path, message),
    }
}

/// Translates Rust type names into YAML terms.
fn plain_type(name: &str) -> String {
    match name {
        "u8" => format!("a whole number from 0 to {}", u8::MAX),
        "u16" => format!("a whole number from 0 to {}", u16::MAX),
        "u32" => format!("a whole number from 0 to {}", u32::MAX),
        "u64" | "usize" => "a whole number, 0 or more".to_owned(),
        "i8" | "i16" | "i32" | "i64" | "isize" => "a whole number".to_owned(),
        "f32" | "f64" => "a number".to_owned(),
        "a boolean" => "true or false".to_owned(),
        "a sequence" => "a list".to_owned(),
        "a map" => "a mapping".to_owned(),
        _ if name.starts_with("struct ") => "a mapping".to_owned(),
        _ => name.replace("sequence", "list").replace("unit value", "null").replace(": map", ": mapping"),
    }
}
