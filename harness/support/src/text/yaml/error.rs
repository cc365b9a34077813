//! An error with its location in a document, and how it is shown.

use std::fmt;

use super::{closest, locate, space_lookalike, without_bom};
use crate::text::redact::{REDACTED, is_secret_key};

/// Widest part of a source line shown in an error, in characters.
const MAX_SHOWN_CHARS: usize = 120;

/// One step of a path into a document.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Segment {
    /// The value under this key of a mapping.
    Key(String),
    /// This element of a list, counted from 0.
    Index(usize),
}

impl From<&str> for Segment {
    fn from(key: &str) -> Self {
        Segment::Key(key.to_owned())
    }
}

impl From<usize> for Segment {
    fn from(index: usize) -> Self {
        Segment::Index(index)
    }
}

/// Formats a path as `nodes[1].vcpus`. The document root is the empty string.
#[must_use]
pub fn show_path(path: &[Segment]) -> String {
    let mut text = String::new();
    for segment in path {
        match segment {
            Segment::Key(key) => {
                if !text.is_empty() {
                    text.push('.');
                }
                text.push_str(key);
            }
            Segment::Index(index) => text.push_str(&format!("[{index}]")),
        }
    }
    text
}

/// What is wrong with a document, and where. Its `Display` is a block of several lines without a final newline.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct YamlError {
    /// The file's name as the caller gave it.
    pub file: Box<str>,
    /// Line, counted from 1.
    pub line: usize,
    /// Column in characters, counted from 1.
    pub column: usize,
    /// The field's path, such as `nodes[0].role`. Empty for syntax errors and errors about the whole document.
    pub path: Box<str>,
    /// What is wrong: a lowercase fragment.
    pub message: Box<str>,
    /// What was expected instead.
    pub expected: Option<Box<str>>,
    /// The name that was probably meant.
    pub suggestion: Option<Box<str>>,
    /// The offending line, empty if the fault has no line of its own.
    pub source_line: Box<str>,
    /// Another error that was found at the same time.
    pub next: Option<Box<YamlError>>,
}

impl YamlError {
    /// An error found by the caller in a document that parsed: `path` is looked up in `text` for its position. A path that
    /// is not in the text (a field left to its default) points at the nearest parent that is.
    #[must_use]
    pub fn at(text: &str, file: &str, path: &[Segment], message: impl Into<String>) -> Self {
        let text = without_bom(text);
        let (line, column) = locate(text, path).unwrap_or((1, 1));
        Self::new(text, file, line, column, show_path(path), message.into())
    }

    /// An error at a line and a column of a text.
    #[must_use]
    pub fn at_position(text: &str, file: &str, (line, column): (usize, usize), message: impl Into<String>) -> Self {
        Self::new(without_bom(text), file, line, column, String::new(), message.into())
    }

    /// Fails with all of these errors, in the order of their lines, if there are any.
    pub fn all(mut errors: Vec<Self>) -> Result<(), Self> {
        errors.sort_by(|a, b| (&a.file, a.line, a.column).cmp(&(&b.file, b.line, b.column)));
        // Several nodes may name the same file.
        errors.dedup();
        let chained = errors.into_iter().rev().reduce(|next, error| Self { next: Some(Box::new(next)), ..error });
        chained.map_or(Ok(()), Err)
    }

    #[must_use]
    pub fn expected(mut self, expected: impl Into<String>) -> Self {
        self.expected = Some(expected.into().into_boxed_str());
        self
    }

    /// Adds a did-you-mean suggestion if one of `candidates` is close to `given`.
    #[must_use]
    pub fn did_you_mean<'a>(mut self, given: &str, candidates: impl IntoIterator<Item = &'a str>) -> Self {
        self.suggestion = closest(given, candidates).map(String::into_boxed_str);
        self
    }

    pub(super) fn new(text: &str, file: &str, line: usize, column: usize, path: String, message: String) -> Self {
        let source_line = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        let (source_line, message) = without_secrets(source_line, &path, message);
        Self {
            file: file.into(),
            line,
            column,
            path: path.into(),
            message: message.into(),
            expected: None,
            suggestion: None,
            source_line: source_line.into(),
            next: None,
        }
    }
}

/// Removes what may be secret from the source line and the message of an error at `path`. The redactor cannot: an invalid
/// value has no form that it knows.
fn without_secrets(line: &str, path: &str, message: String) -> (String, String) {
    let is_secret = |key: &str| {
        is_secret_key(key) || matches!(key, "environment" | "t") || (key.starts_with("datastore") && line.contains('@'))
    };
    let is_key_char = |c: char| c.is_ascii_alphanumeric() || "-_+".contains(c);
    // Some of the parser's messages begin with their path.
    let (head, found) = message.split_once("invalid type: ").unwrap_or_default();
    let mut keys = path.split(['.', '[']).chain(head.split(['.', '[', ':']));
    let is_in_secret = keys.any(is_secret) || path.ends_with("login") && !found.is_empty();
    let value_start = line.match_indices([':', '=', ' ', ',']).find(|(at, separator)| {
        let key = line[..*at].trim_end_matches(['"', '\'']).rsplit(|c| !is_key_char(c)).next().unwrap_or_default();
        is_secret(key.trim_start_matches('-')) && (matches!(*separator, ":" | "=") || key.starts_with("--"))
    });
    let line = match value_start {
        Some((at, separator)) => format!("{}{}{REDACTED}", &line[..at], separator.replace(':', ": ")),
        None if is_in_secret => String::new(),
        None => line.to_owned(),
    };
    match found.split_once(['`', '"']).filter(|_| is_in_secret) {
        Some((kind, _)) => (line, format!("{head}invalid type: {}", kind.trim_end())),
        None => (line, message),
    }
}

impl fmt::Display for YamlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: {}", self.file, self.line, self.column, self.message)?;
        let gutter = self.line.to_string();
        let pad = " ".repeat(gutter.len());
        // An unknown key that is like no other may be anything.
        let is_misspelt_secret =
            self.suggestion.as_deref().map_or(self.message.starts_with("unknown field"), is_secret_key);
        if !self.source_line.trim().is_empty() && !is_misspelt_secret {
            let (excerpt, caret_at, caret_len) = window(&self.source_line, self.column);
            write!(f, "\n{pad} |\n{gutter} | {excerpt}\n{pad} | {}{}", " ".repeat(caret_at), "^".repeat(caret_len))?;
        }
        if !self.path.is_empty() {
            let skipped = self.path.chars().count().saturating_sub(MAX_SHOWN_CHARS / 2);
            let tail: String = self.path.chars().skip(skipped).collect();
            let cut = if skipped > 0 { "…" } else { "" };
            write!(f, "\n{pad} = in {cut}{tail}")?;
        }
        if let Some(blank) = space_lookalike(&self.message) {
            write!(f, "\n{pad} = the text contains {blank}, which looks like a space but is not one")?;
        }
        let is_list = |expected: &str| expected.starts_with("one of") && expected.ends_with('`');
        if let Some(expected) = self.expected.as_deref().filter(|all| self.suggestion.is_none() || !is_list(all)) {
            write!(f, "\n{pad} = expected {expected}")?;
        }
        if let Some(suggestion) = &self.suggestion {
            write!(f, "\n{pad} = did you mean `{suggestion}`?")?;
        }
        self.next.as_ref().map_or(Ok(()), |next| write!(f, "\n{next}"))
    }
}

/// The part of a line around a column, free of control characters, with the caret's offset and length in it.
fn window(line: &str, column: usize) -> (String, usize, usize) {
    let chars: Vec<char> = line.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let at = column.saturating_sub(1).min(chars.len());
    let token = |c: &char| c.is_alphanumeric() || "_-./:+@%".contains(*c);
    let mut len = chars[at..].iter().take_while(|c| token(c)).count();
    // A key's or flow entry's colon is not part of the name.
    if len > 1 && chars[at + len - 1] == ':' {
        len -= 1;
    }
    let len = len.max(1);
    let start = if chars.len() <= MAX_SHOWN_CHARS { 0 } else { at.saturating_sub(MAX_SHOWN_CHARS / 2) };
    let end = chars.len().min(start + MAX_SHOWN_CHARS);
    let mut excerpt = String::new();
    if start > 0 {
        excerpt.push('…');
    }
    excerpt.extend(&chars[start..end]);
    if end < chars.len() {
        excerpt.push('…');
    }
    let caret_at = at - start + usize::from(start > 0);
    (excerpt, caret_at, len.min((end + 1).saturating_sub(at)).max(1))
}
