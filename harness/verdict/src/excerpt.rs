//! Shortens long log lines for storage and display, preserving the reason that they give.

use std::ops::Range;
use std::sync::LazyLock;

use crate::catalogue::Pattern;

/// Maximum length of a line that is kept in full, in bytes.
pub(crate) const LINE_BYTES_MAX: usize = 4 << 10;
/// Length of the excerpt of a longer line, in bytes.
pub(crate) const PART_BYTES_MAX: usize = 400;
/// Bytes kept from the start of such a line.
const HEAD_BYTES: usize = 200;
/// Bytes kept after the match.
const AFTER_MATCH_BYTES: usize = 100;
/// Maximum length of a reason appended to the excerpt, in characters.
const REASON_CHARS_MAX: usize = 200;

/// Converts a line to text and redacts tokens. A line of at most `untruncated_max` bytes is kept in full. Of a longer
/// one, the start and the text around the match at `found` are kept.
pub(crate) fn excerpt(message: &[u8], found: Range<usize>, untruncated_max: usize) -> String {
    let start = found.start;
    // Drop the fields before the level or message of a zap or logrus line. The time, for example, is stored elsewhere.
    let from = message_offset(message).unwrap_or(0).min(start);
    let text = String::from_utf8_lossy(&message[from..]);
    let clean: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    // Redact before truncating, so that no partial token remains.
    let redacted = support::text::redact::redact(clean.trim()).into_owned();
    if redacted.len() <= untruncated_max.max(PART_BYTES_MAX) {
        return redacted;
    }
    // A line starts with the attempted action, and errors name their cause last. So keep the start, and the text up to
    // shortly after the match.
    let end = (found.end.saturating_sub(from) + AFTER_MATCH_BYTES).min(redacted.len());
    let (part, end) = if end <= PART_BYTES_MAX {
        let end = redacted.floor_char_boundary(PART_BYTES_MAX);
        (redacted[..end].to_owned(), end)
    } else {
        let head = &redacted[..redacted.floor_char_boundary(HEAD_BYTES)];
        let end = redacted.floor_char_boundary(end);
        let start = redacted.ceil_char_boundary(end - (PART_BYTES_MAX - HEAD_BYTES));
        (format!("{head}…{}", &redacted[start..end]), end)
    };
    // The reason may come after many other fields.
    match reason(&redacted, end) {
        Some(reason) => format!("{part}…{}", shortened(&redacted[reason], REASON_CHARS_MAX)),
        None => part,
    }
}

/// An empty range at the start of a line's message. Passing it to [`excerpt`] keeps the start of the message.
pub(crate) fn message_start(message: &[u8]) -> Range<usize> {
    let start = message_offset(message).unwrap_or(0);
    start..start
}

/// Where a zap line's `"msg":` or a logrus line's `level=` begins.
pub(crate) fn message_offset(message: &[u8]) -> Option<usize> {
    let (head, needle): (&[u8], &[u8]) = match message.first()? {
        b'{' => (&message[..message.len().min(512)], b"\"msg\":"),
        b't' if message.starts_with(b"time=") => (&message[..message.len().min(80)], b"level="),
        _ => return None,
    };
    head.windows(needle.len()).position(|w| w == needle)
}

/// Prefixes that introduce the reason of an error in logrus, klog, zap and command-line tools.
const REASON_PREFIXES: [&str; 10] = [
    "error=",
    "err=",
    "reason=",
    "\"error\":",
    "\"err\":",
    "\"reason\":",
    "error: ",
    "Error: ",
    "reason: ",
    "caused by: ",
];
/// Minimum length of a useful reason, in characters. `error=x` and `error="exit status 1"` explain nothing.
const REASON_CHARS_MIN: usize = 22;

/// Shortens a text to at most `chars_max` characters, keeping its start (the attempted action) and its reason.
pub(crate) fn shortened(text: &str, chars_max: usize) -> String {
    if text.chars().count() <= chars_max {
        return text.trim_end().to_owned();
    }
    let text = &without_filler(text);
    if text.chars().count() <= chars_max {
        return text.clone();
    }
    let head_chars = chars_max / 3;
    let tail_chars = chars_max - head_chars - 2;
    let at = |char: usize| text.char_indices().nth(char).map_or(text.len(), |(byte, _)| byte);
    // Cut between words, unless that loses much.
    let head_end =
        text[..at(head_chars + 1)].rfind(' ').filter(|end| *end >= at(head_chars * 2 / 3)).unwrap_or(at(head_chars));
    let reason = reason(text, head_end);
    // A reason much longer than the available space is itself an error chain, and its end is the most informative part.
    let fits = |reason: &&Range<usize>| text[(*reason).clone()].chars().count() * 4 <= tail_chars * 5;
    let end = reason.as_ref().map_or(text.len(), |reason| reason.end);
    let start = match reason.as_ref().filter(fits) {
        Some(reason) => reason.start,
        None => {
            // Take the longest suffix that starts at a clause boundary.
            let chars = text[..end].chars().count();
            let low = at(chars.saturating_sub(tail_chars)).max(head_end);
            let clause = text[low..end].find(": ").map(|colon| low + colon + 2);
            let word = text[low..end].find(' ').map(|space| low + space + 1);
            [clause, word]
                .into_iter()
                .flatten()
                .find(|&start| start < at(chars.saturating_sub(tail_chars / 2)))
                .unwrap_or(low)
        }
    };
    let tail: String = text[start..end].chars().take(tail_chars).collect();
    let cut = if start + tail.len() < text.len() { "…" } else { "" };
    format!("{}…{}{cut}", text[..head_end].trim_end(), tail.trim())
}

/// Shortens a chain of errors. The clauses that only say what was being done go first, from the outside in.
#[must_use]
pub fn shortened_error(text: &str, chars_max: usize) -> String {
    static WRAPPER: LazyLock<Pattern> =
        LazyLock::new(|| Pattern::new("(?i)^(error|(failed to|unable to|start|starting|preparing) [a-z -]{1,40}): "));
    if text.chars().count() <= chars_max {
        return text.trim_end().to_owned();
    }
    let whole = without_filler(text);
    let mut rest = whole.as_str();
    while let Some(wrapper) = WRAPPER.find(rest.as_bytes()).filter(|_| rest.chars().count() > chars_max) {
        rest = &rest[wrapper.end()..];
    }
    shortened(rest, chars_max)
}

/// A text with single spaces, and with `…` for each run of memory addresses, for the rest of a hash or a UUID, and for
/// the headers and body of an HTTP response.
fn without_filler(text: &str) -> String {
    static RESPONSE: LazyLock<Pattern> = LazyLock::new(|| Pattern::new(r"HTTP/1\.[01] [0-9]{3} [A-Za-z ]+\\+r"));
    static ID: LazyLock<Pattern> =
        LazyLock::new(|| Pattern::new("[0-9a-f]{32,}|[0-9a-f]{8}([-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}"));
    const ID_CHARS_KEPT: usize = 7;
    let status =
        RESPONSE.find(text.as_bytes()).map(|status| format!("{}…", text[..status.end() - 1].trim_end_matches('\\')));
    let text = status.as_deref().unwrap_or(text);
    let mut text = text.to_owned();
    while let Some(id) = ID.find(text.as_bytes()).map(|id| id.range()) {
        text.replace_range(id.start + ID_CHARS_KEPT..id.end, "…");
    }
    let is_address = |word: &str| {
        let word = word.trim_matches(|c: char| c.is_ascii_punctuation());
        let (digits, min) = word.strip_prefix("0x").map_or((word, 8), |digits| (digits, 5));
        (min..=16).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_hexdigit())
    };
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_filler = |word: &str| is_address(word) || matches!(word, "@" | "(unknown)");
    let runs = words.chunk_by(|a, b| is_filler(a) && is_filler(b));
    runs.map(|run| if let [word] = run { *word } else { "…" }).collect::<Vec<_>>().join(" ")
}

/// The range of the last useful reason, up to its closing quote, the next field or the end of the text.
fn reason(text: &str, from: usize) -> Option<Range<usize>> {
    static FIELD: LazyLock<Pattern> = LazyLock::new(|| Pattern::new(r" [a-z][a-z-]*=\S"));
    let found = REASON_PREFIXES.iter().flat_map(|prefix| text.match_indices(prefix));
    let reasons = found.filter(|(at, _)| *at >= from).map(|(at, prefix)| {
        let prefix_end = at + prefix.len();
        let length = text[prefix_end..].strip_prefix('"').and_then(closing_quote).map(|closing| closing + 2);
        let next_field = || Some(FIELD.find(&text.as_bytes()[prefix_end..]).filter(|_| prefix.ends_with('='))?.start());
        at..length.or_else(next_field).map_or(text.len(), |length| prefix_end + length)
    });
    reasons.filter(|reason| text[reason.clone()].chars().count() >= REASON_CHARS_MIN).max_by_key(|reason| reason.start)
}

/// The offset of the first unescaped quote.
fn closing_quote(text: &str) -> Option<usize> {
    let mut escaped = false;
    text.find(|c: char| {
        let ends = c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        ends
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_keeps_its_reason() {
        let flags = "--node-ip=10.0.0.1 ".repeat(12);
        for (line, reason) in [
            (
                format!(
                    "validating {flags}, error: the host uses cgroup v1, which is not supported any more, path: {{}}"
                ),
                "error: the host uses cgroup v1",
            ),
            (
                format!("Failed to start {flags} err=\"listen tcp 0.0.0.0:10250: bind: address already in use\""),
                "bind: address already in use",
            ),
            (
                format!("creating {flags}: mounting \"/x\" to \"/proc/meminfo\": not a directory"),
                "/proc/meminfo\": not a directory",
            ),
        ] {
            let short = shortened(&line, 120);
            assert!(short.chars().count() <= 120 && short.contains(reason), "{short}");
            assert!(line.starts_with(short.split('…').next().unwrap()), "{short}");
        }
        let fields = "--node-ip=10.0.0.1 ".repeat(20);
        let reason = "error=\"no route to \\\"10.0.0.1\\\"\"";
        let short = shortened(&format!("starting {fields}{reason} {fields}"), 120);
        assert!(short.contains(reason), "the reason stands between fields: {short}");
        assert_eq!(shortened("all of it", 20), "all of it");
        let letters = "ä".repeat(300);
        assert!((45..=50).contains(&shortened(&letters, 50).chars().count()));
    }

    #[test]
    fn addresses_are_cut_before_words() {
        let words =
            "FATAL ERROR: Out of memory trying to allocate internal tcmalloc data; is something preventing mmap";
        assert_eq!(shortened(&format!("{words} {}", "0x55d0c1a2b3c4 ".repeat(7)), 120), format!("{words} …"));
        assert_eq!(shortened(words, 60), "FATAL ERROR: Out of…data; is something preventing mmap");
    }

    #[test]
    fn a_line_within_the_bound_is_kept_whole() {
        let line = format!("a{} the reason {}", "x".repeat(600), "y".repeat(600));
        let found = line.find("the").unwrap();
        assert_eq!(excerpt(line.as_bytes(), found..found + 10, LINE_BYTES_MAX), line);
        let part = excerpt(line.as_bytes(), found..found + 10, 0);
        assert!(part.len() <= PART_BYTES_MAX + 3 && part.contains("the reason"), "{part}");
    }

    #[test]
    fn reason_after_many_fields_is_kept() {
        let fields = "field=\"a value\" ".repeat(400);
        let reason = "error=\"no default interface: bond7 is missing\"";
        let line = format!("starting the node {fields}{reason} {fields}");
        let part = excerpt(line.as_bytes(), 0..8, LINE_BYTES_MAX);
        assert!(part.len() < 1000 && part.starts_with("starting the node") && part.ends_with(reason), "{part}");
    }

    #[test]
    fn an_error_loses_its_wrappers_before_its_cause() {
        let error = "Error: starting kubernetes: failed to start cluster: the database was reset: remove its marker";
        assert_eq!(shortened_error(error, 100), error);
        assert_eq!(shortened_error(error, 70), "failed to start cluster: the database was reset: remove its marker");
        assert_eq!(shortened_error(error, 45), "the database was reset: remove its marker");
    }
}
