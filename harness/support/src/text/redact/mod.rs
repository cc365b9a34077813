//! Removes secrets from text, before it gets into a record, a report or the terminal.
//!
//! Two things are redacted: text that looks like a secret (`patterns`), and values that a run knows to be secret
//! (`secret`). The latter are found in any encoding (`known`), even if interleaved with other characters (`decode`).

mod decode;
mod json;
mod known;
mod patterns;
mod secret;
mod value;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock};

use decode::Depth;
use known::KnownSecrets;
pub use secret::{SECRET_BYTES_MAX, SECRET_BYTES_MIN, SECRETS_BYTES_MAX, SECRETS_MAX, Secret, SecretRefused};

/// The marker that replaces a secret.
pub const REDACTED: &str = "[redacted]";

/// Maximum number of redaction passes over a text. Two are enough unless the text was crafted to need more.
const ROUNDS_MAX: usize = 4;

/// Redacts everything that looks like a secret.
#[must_use]
pub fn redact(text: &str) -> Cow<'_, str> {
    clean(text, &KnownSecrets::default())
}

/// Whether the value of this key of a configuration is secret, or may contain a secret.
#[must_use]
pub fn is_secret_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase().replace(['_', '-', '+'], "");
    let ends = ["token", "password", "passwd", "clientsecret", "clustersecret", "secretkey", "accesskey", "auth"];
    ends.iter().any(|end| key.ends_with(end))
}

/// Redacts both text that looks like a secret and the known secrets of a run.
///
/// Clones share their known secrets.
#[derive(Clone, Default)]
pub struct Redactor {
    secrets: Arc<RwLock<Arc<KnownSecrets>>>,
}

impl std::fmt::Debug for Redactor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Redactor")
    }
}

impl Redactor {
    /// Creates a redactor that only knows the built-in patterns.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a secret. All clones redact it from now on, too.
    ///
    /// # Errors
    /// Returns [`SecretRefused`] if the secret will not be redacted. The caller must warn the user.
    pub fn learn(&self, secret: Secret) -> Result<(), SecretRefused> {
        let mut secrets = self.secrets.write().unwrap_or_else(PoisonError::into_inner);
        Arc::make_mut(&mut secrets).learn(secret)
    }

    /// The text without secrets. JSON documents stay valid.
    #[must_use]
    pub fn clean<'a>(&self, text: &'a str) -> Cow<'a, str> {
        // The lock is held only for this line, so that `learn` never waits for a text to be cleaned.
        let secrets = Arc::clone(&self.secrets.read().unwrap_or_else(PoisonError::into_inner));
        clean(text, &secrets)
    }
}

fn clean<'a>(text: &'a str, secrets: &KnownSecrets) -> Cow<'a, str> {
    let mut text = Cow::Borrowed(text);
    // Redaction may expose a key as a separate word. Its value is found in the next pass.
    for _ in 0..ROUNDS_MAX {
        match clean_once(&text, secrets) {
            Some(cleaned) => text = Cow::Owned(cleaned),
            None => break,
        }
    }
    text
}

/// Runs one redaction pass. Returns `None` if it finds no secrets.
fn clean_once(text: &str, secrets: &KnownSecrets) -> Option<String> {
    let mut found = Vec::new();
    find(text, secrets, &mut found);
    if found.is_empty() {
        return None;
    }
    if text.contains(REDACTED) {
        // Leave existing markers alone by searching each piece between them separately.
        found.clear();
        let mut from = 0;
        for piece in text.split(REDACTED) {
            let mut in_piece = Vec::new();
            find(piece, secrets, &mut in_piece);
            found.extend(in_piece.into_iter().map(|range| from + range.start..from + range.end));
            from += piece.len() + REDACTED.len();
        }
    }
    let mut ranges = merged(text, found);
    if !ranges.is_empty() && json::is_json(text) {
        ranges = json::within_strings(text, &ranges);
    }
    if ranges.is_empty() {
        return None;
    }
    let mut out = String::with_capacity(text.len());
    let mut from = 0;
    for range in ranges {
        out.push_str(&text[from..range.start]);
        out.push_str(REDACTED);
        from = range.end;
    }
    out.push_str(&text[from..]);
    Some(out)
}

/// Adds the ranges of all secrets to `found`, in no particular order.
fn find(text: &str, secrets: &KnownSecrets, found: &mut Vec<Range<usize>>) {
    patterns::find(text, found);
    find_under_colours(text, found);
    let mut values = Vec::new();
    secrets.find(text.as_bytes(), &mut values);
    for range in values {
        // A value that is wrapped is redacted line by line, so that its line breaks and indentation stay.
        let end = range.end;
        let mut start = range.start;
        for line in text.as_bytes()[range].split(|&byte| byte == b'\n') {
            let lead = line.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            let trail = line.iter().rev().take_while(|byte| byte.is_ascii_whitespace()).count();
            found.push(start + lead..(start + line.len() - trail.min(line.len() - lead)).min(end));
            start += line.len() + 1;
        }
    }
}

/// Finds what looks like a secret once colours and control characters are removed.
fn find_under_colours(text: &str, found: &mut Vec<Range<usize>>) {
    let mut from = 0;
    for line in text.split_inclusive('\n') {
        if has_colours(line.as_bytes()) {
            decode::windows(line.as_bytes(), Depth::Colours, 0, |view| {
                let mut in_view = Vec::new();
                // A window may cut a character in two. Replacing it byte for byte keeps all positions.
                let plain = |&byte: &u8| if byte.is_ascii() { char::from(byte) } else { '?' };
                let lossy = |_| view.bytes.iter().map(plain).collect::<String>().into();
                let visible = std::str::from_utf8(&view.bytes).map_or_else(lossy, Cow::Borrowed);
                patterns::find(&visible, &mut in_view);
                let originals = in_view.into_iter().map(|range| view.original(range));
                found.extend(originals.map(|range| from + range.start..from + range.end));
            });
        }
        from += line.len();
    }
}

/// Whether a line may contain a raw or escaped control character.
fn has_colours(line: &[u8]) -> bool {
    decode::needs_decoding(line)
        && line.iter().zip(line.iter().skip(1).chain([&0])).any(|(byte, next)| match byte {
            b'\\' => matches!(next, b'x' | b'u' | b'0' | b'e'),
            b'\t' | b'\n' => false,
            byte => *byte < 0x20 || matches!(byte, 0x7f | 0xc2 | 0xe2 | 0xef),
        })
}

/// Sorts the ranges, merges those that touch, and widens them to whole characters.
fn merged(text: &str, mut found: Vec<Range<usize>>) -> Vec<Range<usize>> {
    found.retain(|range| range.start < range.end);
    found.sort_unstable_by_key(|range| range.start);
    let mut out: Vec<Range<usize>> = Vec::with_capacity(found.len());
    for range in found {
        let (start, end) = (text.floor_char_boundary(range.start), text.ceil_char_boundary(range.end));
        match out.last_mut() {
            Some(last) if start <= last.end => last.end = last.end.max(end),
            _ => out.push(start..end),
        }
    }
    out
}

#[cfg(test)]
mod tests;
