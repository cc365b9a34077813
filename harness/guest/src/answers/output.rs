//! [`GuestOutput`]: the bytes that a command in a guest has printed.
//!
//! Other crates only get values that a parser of this crate has validated, or text made safe for a message or a record.
//! Only [`GuestOutput::split_nul`] exposes unchecked bytes.

use std::borrow::Cow;

use super::refused::Refused;
use support::text::printable::printable;
use support::text::redact::{Redactor, redact};

/// Maximum number of characters of guest output quoted in a message.
pub const QUOTE_MAX_CHARS: usize = 200;

/// Longer than any redacted secret, including its markers: a 4096-bit RSA key takes 3.2 KiB in PEM.
pub(crate) const SECRET_MAX_BYTES: usize = 4096;

/// Builds the error for a field that does not hold what was `expected`, quoting the start of its content.
pub(super) fn expected(field: impl Into<String>, expected: &str, got: &[u8]) -> Refused {
    let got = if got.is_empty() { "nothing".to_owned() } else { format!("\"{}\"", quoted(&lossy(got))) };
    Refused::new(field, format!("expected {expected}, got {got}"))
}

/// The raw bytes of a guest's output stream, up to a limit set by the reader.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct GuestOutput(Vec<u8>);

impl GuestOutput {
    /// Appends `data`, up to a total of `limit_bytes`. Returns whether some of it was dropped.
    pub fn add(&mut self, data: &[u8], limit_bytes: usize) -> bool {
        let remaining = limit_bytes.saturating_sub(self.0.len());
        self.0.extend_from_slice(&data[..data.len().min(remaining)]);
        data.len() > remaining
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// About the last `bytes` bytes as text for a message, with secrets redacted and control characters escaped.
    pub fn tail(&self, bytes: usize) -> String {
        // Secrets are redacted before the text is cut: a part of a secret might not be recognised.
        let from = self.0.len().saturating_sub(bytes + SECRET_MAX_BYTES);
        let text = lossy(&self.0[from..]);
        let text = redact(&text);
        let start = text.ceil_char_boundary(text.len().saturating_sub(bytes));
        printable(text[start..].trim()).into_owned()
    }

    /// The whole output as text for a record, with secrets redacted and control characters escaped.
    pub fn record(&self, redactor: &Redactor) -> String {
        printable(&redactor.clean(&lossy(&self.0))).into_owned()
    }

    /// Returns a single trimmed line of printable ASCII, such as a file name or a version.
    ///
    /// # Errors
    /// The output is longer, or has other characters.
    pub fn plain_line(&self) -> Result<String, Refused> {
        let line = self.lines("the line", QUOTE_MAX_CHARS * 4, 1)?.next().unwrap_or_default().trim();
        match line.bytes().all(|b| b == b' ' || b.is_ascii_graphic()) {
            true => Ok(line.to_owned()),
            false => Err(expected("the line", "printable ASCII", line.as_bytes())),
        }
    }

    /// Splits the output at NUL bytes, which separate several files or names. The pieces are unchecked.
    pub fn split_nul(&self) -> Vec<&[u8]> {
        self.0.split(|&byte| byte == 0).collect()
    }

    /// The raw bytes, for this crate's parsers.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The lines of the output, for this crate's parsers. The output must be UTF-8 and within the limits.
    pub(crate) fn lines(
        &self,
        field: &str,
        max_bytes: usize,
        max_lines: usize,
    ) -> Result<impl Iterator<Item = &str>, Refused> {
        let refused = |what| expected(field, what, &self.0);
        if self.0.len() > max_bytes {
            return Err(refused("less output"));
        }
        let text = std::str::from_utf8(&self.0).map_err(|_| refused("UTF-8 text"))?;
        if text.lines().count() > max_lines {
            return Err(refused("fewer lines"));
        }
        Ok(text.lines())
    }

    /// The output as text, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn text(&self) -> String {
        lossy(&self.0).into_owned()
    }

    /// The raw bytes, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for GuestOutput {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl std::fmt::Debug for GuestOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes, ending in {:?}", self.0.len(), self.tail(QUOTE_MAX_CHARS))
    }
}

#[cfg(any(test, feature = "testing"))]
impl<T: AsRef<[u8]>> PartialEq<T> for GuestOutput {
    fn eq(&self, other: &T) -> bool {
        self.0 == other.as_ref()
    }
}

/// Quotes guest text for a message: on one line, with secrets redacted and control characters escaped, and at most
/// [`QUOTE_MAX_CHARS`] long.
pub fn quoted(text: &str) -> String {
    // To save time, long text is truncated before redaction, but far enough past the quote's end that no secret in the
    // quote is split.
    let near = text.char_indices().nth(4 * QUOTE_MAX_CHARS).map_or(text, |(end, _)| &text[..end]);
    let line = redact(near).replace(['\n', '\r', '\t'], " ");
    let line = printable(&line);
    match line.char_indices().nth(QUOTE_MAX_CHARS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.into_owned(),
    }
}

fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIES: &[u8] = b"\x1b]0;owned\x07\x1b[2J\xc2\x9b2K\0\xff\xfe \xe2\x80\xae lie\r\n";

    #[test]
    fn displayed_output_is_bounded_and_safe() {
        let guest_output = GuestOutput::from([LIES, &b"x".repeat(100_000), LIES].concat());
        for text in [
            guest_output.tail(300),
            guest_output.record(&Redactor::new()),
            format!("{guest_output:?}"),
            quoted(&lossy(LIES)),
        ] {
            let acts = text.chars().find(|c| c.is_control() && *c != '\n' || *c == '\u{202e}');
            assert_eq!(acts, None, "{text:?}");
        }
        assert!(guest_output.tail(300).len() < 1_500, "escapes take four bytes for one");
        assert_eq!(quoted(&"ä".repeat(5_000)).chars().count(), QUOTE_MAX_CHARS + 1);
        assert_eq!(quoted("a\nb K3S_TOKEN=secret"), "a b K3S_TOKEN=[redacted]");
        let token = format!("K10{}::server:{}", "a1".repeat(32), "0f".repeat(16));
        for bytes in 0..token.len() + 20 {
            let tail = GuestOutput::from(format!("{} {token} after it", "x".repeat(2_000)).into_bytes()).tail(bytes);
            assert!(!tail.contains("0f0f") && !tail.contains("a1a1"), "{bytes}: {tail}");
        }
        assert_eq!(guest_output.len(), 2 * LIES.len() + 100_000);
    }

    #[test]
    fn output_beyond_the_limit_is_dropped() {
        let mut guest_output = GuestOutput::default();
        assert!(!guest_output.add(b"abc", 4));
        assert!(guest_output.add(b"de", 4));
        assert!(guest_output.add(b"f", 4));
        assert_eq!(guest_output, b"abcd");
    }

    #[test]
    fn lines_must_be_short_utf8_text() {
        let lines = |bytes: &[u8]| GuestOutput::from(bytes.to_vec()).lines("x", 8, 2).map(|lines| lines.count());
        assert_eq!(lines(b"a\nb\n"), Ok(2));
        assert_eq!(lines(b""), Ok(0));
        for (bytes, expected) in
            [(&b"123456789"[..], "less output"), (b"\xff", "UTF-8 text"), (b"a\nb\nc", "fewer lines")]
        {
            let why = lines(bytes).unwrap_err().why;
            assert!(why.starts_with(&format!("expected {expected}, got ")), "{why}");
        }
        let shown = GuestOutput::from(LIES.to_vec()).lines("x", 999, 9).map(|_| ()).unwrap_err().to_string();
        assert!(shown.starts_with("x: expected UTF-8 text, got \"\\x1b]0;owned"), "{shown}");
    }
}
