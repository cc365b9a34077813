//! Finds the value after a key: where it begins and ends, and whether it is a value or a placeholder.

use std::ops::Range;

/// A quotation mark, with the backslashes that precede it if the surrounding text is itself quoted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Quote {
    mark: u8,
    slashes: usize,
}

impl Quote {
    pub(super) fn bytes(self) -> usize {
        self.slashes + 1
    }
}

/// The longest run of backslashes that escapes a quote: text is never nested deeper.
const SLASHES_MAX: usize = 16;

pub(super) fn quote_at(bytes: &[u8], at: usize) -> Option<Quote> {
    let slashes = bytes[at..].iter().take(SLASHES_MAX).take_while(|&&byte| byte == b'\\').count();
    let mark = *bytes.get(at + slashes)?;
    matches!(mark, b'"' | b'\'' | b'`').then_some(Quote { mark, slashes })
}

pub(super) fn blanks(bytes: &[u8], at: usize) -> usize {
    bytes[at..].iter().take_while(|&&byte| byte == b' ' || byte == b'\t').count()
}

/// Where the word that begins at `start` ends, without punctuation at its end.
pub(super) fn word_end(text: &str, start: usize) -> usize {
    let stops = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '`' | '\\');
    let word = &text[start..];
    let word = &word[..word.find(stops).unwrap_or(word.len())];
    start + word.trim_end_matches([',', ';', ')', ']', '}', '>', ':']).len()
}

/// The value that begins at `at`, quoted or not; `None` if it is empty or a placeholder.
pub(super) fn read(text: &str, at: usize) -> Option<Range<usize>> {
    let bytes = text.as_bytes();
    let quote = quote_at(bytes, at);
    let start = at + quote.map_or(0, Quote::bytes);
    let end = quote.and_then(|quote| closing(bytes, start, quote)).unwrap_or_else(|| word_end(text, start));
    let range = start..end;
    let value = &text[range.clone()];
    (!value.trim().is_empty() && !is_placeholder(value)).then_some(range)
}

/// The offset of the closing quote, if it is on the same line.
fn closing(bytes: &[u8], start: usize, quote: Quote) -> Option<usize> {
    let mut slashes = 0;
    for (n, &byte) in bytes[start..].iter().enumerate() {
        match byte {
            b'\n' => return None,
            b'\\' => slashes += 1,
            // A quote with more backslashes is part of the value, as are backslashes that escape each other.
            _ if byte == quote.mark && quote.slashes == 0 && slashes % 2 == 0 => return Some(start + n),
            _ if byte == quote.mark && quote.slashes > 0 && slashes <= quote.slashes => {
                return Some(start + n - slashes);
            }
            _ => slashes = 0,
        }
    }
    None
}

/// Whether a text is a placeholder, or a word for no value: `${TOKEN}`, `<token>`, `{{ .Token }}`, `***`, `null`.
pub(super) fn is_placeholder(value: &str) -> bool {
    let name =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.' | b' '));
    let variable = value.strip_prefix('$').is_some_and(|rest| rest.starts_with(['{', '(']) || name(rest));
    let named = value.strip_prefix('<').is_some_and(|rest| name(rest.trim_end_matches('>')));
    let format = value.starts_with("{{") || value.starts_with('%') && (value.len() <= 3 || value.ends_with(['%', ')']));
    variable
        || named
        || format
        || value.bytes().all(|byte| b"*.-_|>&[]".contains(&byte))
        || value.len() > 2 && value.bytes().all(|byte| byte == b'x' || byte == b'X')
        || matches!(value, "null" | "nil" | "none" | "None" | "true" | "false" | "(null)" | "(none)")
}

/// Whether the text after `key: ` is prose rather than a value. Either the sentence continues, as in
/// `failed to validate token: failed to get CA certs`, or a URL follows, as in `… token: https://…`.
pub(super) fn is_prose(text: &str, key_start: usize, value: &Range<usize>) -> bool {
    let before = text[..key_start].trim_end_matches(' ');
    let in_sentence = before.len() < key_start && before.ends_with(|c: char| c.is_ascii_lowercase());
    let word = &text[value.clone()];
    let continues = text[value.end..]
        .trim_start_matches([',', ':', ';'])
        .strip_prefix(' ')
        .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic()));
    let is_word = word.bytes().all(|byte| byte.is_ascii_lowercase());
    in_sentence && (is_word && continues || word.starts_with("https://") || word.starts_with("http://"))
}
