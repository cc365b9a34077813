//! Decodes text before it is searched for secrets, and removes anything that may be interleaved with a secret's
//! characters.
//!
//! A [`DecodedText`], or *view*, is a decoded copy of some text that maps each byte back to the original. At any depth
//! of escaping, it undoes ANSI sequences and other control characters (also in the form that [`mod@crate::text::printable`]
//! prints), backslash escapes (JSON, shells, systemd's `\x2d`), percent-encoding, and line breaks with the following
//! indentation.

use std::ops::Range;

/// Maximum size of a view, in bytes. Longer text is processed in overlapping windows.
const WINDOW_BYTES: usize = 64 * 1024;
/// Longest run of backslashes that is one escape.
const BACKSLASHES_MAX: usize = 32;
/// Maximum lengths of recognised CSI and OSC sequences.
const CSI_BYTES_MAX: usize = 64;
const OSC_BYTES_MAX: usize = 256;

/// How much is decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Removes only ANSI sequences and control characters. Words and lines are preserved.
    Colours,
    /// Applies every decoding listed in the module documentation.
    Bare,
}

/// A piece of text, decoded.
#[derive(Debug, Default)]
pub(super) struct DecodedText {
    /// The decoded text.
    pub(super) bytes: Vec<u8>,
    /// Sorted by both of their positions.
    spans: Vec<Span>,
}

/// A segment of a view and its position in the original.
#[derive(Debug, Clone, Copy)]
struct Span {
    at: usize,
    original: usize,
    /// Its length in the original; `None` for a stretch that is byte for byte the same.
    escaped_bytes: Option<usize>,
}

/// One character or escape of the original: its length there, and its decoded value.
struct Unit {
    bytes: usize,
    value: Decoded,
}

enum Decoded {
    Itself,
    Byte(u8),
    Char(char),
    Nothing,
}

/// Whether a view would differ from the text.
pub(super) fn needs_decoding(text: &[u8]) -> bool {
    // A fold over small chunks without early exit, so that the compiler can vectorise it.
    text.chunks(256).any(|piece| piece.iter().fold(false, |any, &byte| any | may_start_escape(byte)))
}

/// Whether an escape or an invisible character may begin with this byte.
#[inline]
fn may_start_escape(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'\\') | (byte == b'%') | (byte == 0x7f) | (byte == 0xc2) | (byte == 0xe2) | (byte == 0xef)
}

/// Calls `visit` with views of the text, each at most a window long, overlapping by `overlap` bytes.
pub(super) fn windows(text: &[u8], depth: Depth, overlap: usize, mut visit: impl FnMut(&DecodedText)) {
    let mut from = 0;
    loop {
        let (view, end) = DecodedText::new(text, from, depth);
        visit(&view);
        if end >= text.len() {
            return;
        }
        // The next window starts at the original position of the first overlapping byte.
        let again = view.bytes.len().checked_sub(overlap).map_or(end, |at| view.original(at..at + 1).start);
        from = if again > from { again } else { end };
    }
}

/// Decodes an entire text without windows. Meant for secret values, not for the text to be searched.
pub(super) fn decode_all(text: &[u8], depth: Depth) -> Vec<u8> {
    let mut all = Vec::with_capacity(text.len());
    let mut from = 0;
    while from < text.len() {
        let (view, end) = DecodedText::new(text, from, depth);
        all.extend_from_slice(&view.bytes);
        from = end;
    }
    all
}

impl DecodedText {
    /// The view that begins at `from`, and where in the text it ends.
    fn new(text: &[u8], from: usize, depth: Depth) -> (Self, usize) {
        let mut view = Self::default();
        let mut at = from;
        while at < text.len() && view.bytes.len() < WINDOW_BYTES {
            let rest = &text[at..text.len().min(at + WINDOW_BYTES - view.bytes.len())];
            let plain = rest.iter().position(|&byte| may_start_escape(byte)).unwrap_or(rest.len());
            if plain > 0 {
                view.push_verbatim(&rest[..plain], at);
                at += plain;
                continue;
            }
            let unit = unit(&text[at..], depth);
            match unit.value {
                Decoded::Itself => view.push_verbatim(&text[at..at + unit.bytes], at),
                Decoded::Byte(byte) => view.push_decoded(&[byte], at, unit.bytes),
                Decoded::Char(c) => view.push_decoded(c.encode_utf8(&mut [0; 4]).as_bytes(), at, unit.bytes),
                Decoded::Nothing => {}
            }
            at += unit.bytes;
        }
        (view, at)
    }

    fn push_verbatim(&mut self, bytes: &[u8], original: usize) {
        let at = self.bytes.len();
        let continues = self
            .spans
            .last()
            .is_some_and(|last| last.escaped_bytes.is_none() && last.original + (at - last.at) == original);
        if !continues {
            self.spans.push(Span { at, original, escaped_bytes: None });
        }
        self.bytes.extend_from_slice(bytes);
    }

    fn push_decoded(&mut self, bytes: &[u8], original: usize, escaped: usize) {
        self.spans.push(Span { at: self.bytes.len(), original, escaped_bytes: Some(escaped) });
        self.bytes.extend_from_slice(bytes);
    }

    /// Maps a non-empty range of the view to the original, widened to whole escapes.
    pub(super) fn original(&self, range: Range<usize>) -> Range<usize> {
        let start = self.span(range.start).map_or(0, |span| match span.escaped_bytes {
            None => span.original + (range.start - span.at),
            Some(_) => span.original,
        });
        let last = range.end.saturating_sub(1);
        let end = self.span(last).map_or(0, |span| match span.escaped_bytes {
            None => span.original + (last - span.at) + 1,
            Some(bytes) => span.original + bytes,
        });
        start..end.max(start)
    }

    fn span(&self, at: usize) -> Option<Span> {
        let after = self.spans.partition_point(|span| span.at <= at);
        after.checked_sub(1).map(|n| self.spans[n])
    }
}

/// Decodes the first character or escape of a non-empty text.
fn unit(rest: &[u8], depth: Depth) -> Unit {
    let nothing = |bytes| Unit { bytes, value: Decoded::Nothing };
    match rest[0] {
        0x1b => nothing(1 + sequence_len(&rest[1..])),
        b'\n' if depth == Depth::Bare => nothing(1 + blanks(&rest[1..])),
        b'\n' | b'\t' if depth == Depth::Colours => Unit { bytes: 1, value: Decoded::Itself },
        0..=0x1f | 0x7f => nothing(1),
        0xc2 | 0xe2 | 0xef => multibyte_unit(rest, depth),
        b'\\' => escape(rest, depth),
        b'%' if depth == Depth::Bare => match hex(rest.get(1..3)) {
            Some(code) if code < 0x20 => nothing(3),
            Some(code) => Unit { bytes: 3, value: Decoded::Byte(u8::try_from(code).unwrap_or(b'?')) },
            None => Unit { bytes: 1, value: Decoded::Itself },
        },
        _ => Unit { bytes: 1, value: Decoded::Itself },
    }
}

/// Decodes a multi-byte character, which may be invisible.
fn multibyte_unit(rest: &[u8], depth: Depth) -> Unit {
    let bytes = if rest[0] == 0xc2 { 2 } else { 3 };
    let c = rest.get(..bytes).and_then(|c| std::str::from_utf8(c).ok()).and_then(|c| c.chars().next());
    match c {
        Some('\u{9b}') => Unit { bytes: bytes + csi_len(&rest[bytes..]), value: Decoded::Nothing },
        Some(c) if is_invisible(c) => Unit { bytes, value: Decoded::Nothing },
        Some('\u{a0}') if depth == Depth::Bare => Unit { bytes, value: Decoded::Byte(b' ') },
        _ => Unit { bytes: 1, value: Decoded::Itself },
    }
}

/// Controls, and characters that have no width or reverse the direction of text.
fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// Decodes a run of backslashes and the escape that follows.
fn escape(rest: &[u8], depth: Depth) -> Unit {
    let slashes = rest.iter().take(BACKSLASHES_MAX).take_while(|&&byte| byte == b'\\').count();
    let after = &rest[slashes..];
    let stands_for = code_point(after);
    if depth == Depth::Colours {
        return match stands_for {
            Some((bytes, code)) if code != 9 && code != 10 && is_control(code) => {
                Unit { bytes: slashes + bytes + sequence_tail_len(code, &after[bytes..]), value: Decoded::Nothing }
            }
            _ => Unit { bytes: slashes, value: Decoded::Itself },
        };
    }
    match (stands_for, after.first()) {
        (Some((bytes, code)), _) => {
            let end = slashes + bytes;
            match char::from_u32(code) {
                Some('\n') => Unit { bytes: end + blanks(&rest[end..]), value: Decoded::Nothing },
                Some(c) if !is_invisible(c) => Unit { bytes: end, value: Decoded::Char(c) },
                _ => Unit { bytes: end + sequence_tail_len(code, &rest[end..]), value: Decoded::Nothing },
            }
        }
        (None, Some(&c)) if c.is_ascii_graphic() => Unit { bytes: slashes + 1, value: Decoded::Byte(c) },
        (None, _) => Unit { bytes: slashes, value: Decoded::Nothing },
    }
}

fn is_control(code: u32) -> bool {
    char::from_u32(code).is_some_and(is_invisible)
}

/// Parses the escape after a run of backslashes. Returns its length in bytes and its code point.
fn code_point(after: &[u8]) -> Option<(usize, u32)> {
    let letter = *after.first()?;
    let rest = &after[1..];
    let control = |code: u32| Some((1, code));
    match letter {
        b'n' => control(10),
        b'r' => control(13),
        b't' => control(9),
        b'a' => control(7),
        b'b' => control(8),
        b'v' => control(11),
        b'f' => control(12),
        b'e' if rest.first() == Some(&b'[') => control(0x1b),
        b'x' => hex(rest.get(..2)).map(|code| (3, code)),
        b'u' if rest.first() == Some(&b'{') => {
            let digits = rest[1..].iter().take(7).position(|&byte| byte == b'}')?;
            hex(rest.get(1..=digits)).map(|code| (digits + 3, code))
        }
        b'u' => {
            let first = hex(rest.get(..4))?;
            if !(0xd800..0xdc00).contains(&first) {
                return Some((5, first));
            }
            // The low surrogate follows, after its own backslashes.
            let slashes = rest[4..].iter().take(BACKSLASHES_MAX).take_while(|&&byte| byte == b'\\').count();
            let second =
                rest.get(4 + slashes..).and_then(|half| half.strip_prefix(b"u")).and_then(|half| hex(half.get(..4)));
            match second {
                Some(second @ 0xdc00..0xe000) if slashes > 0 => {
                    Some((slashes + 10, 0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00)))
                }
                _ => Some((5, first)),
            }
        }
        b'0'..=b'3' => {
            let digits = after.get(..3).filter(|digits| digits.iter().all(|digit| (b'0'..=b'7').contains(digit)))?;
            Some((3, digits.iter().fold(0, |code, digit| code * 8 + u32::from(digit - b'0'))))
        }
        _ => None,
    }
}

fn hex(digits: Option<&[u8]>) -> Option<u32> {
    let digits = digits.filter(|digits| !digits.is_empty())?;
    digits.iter().try_fold(0, |code, &digit| Some(code * 16 + char::from(digit).to_digit(16)?))
}

/// The length of the rest of the sequence that an escaped control character introduces.
fn sequence_tail_len(code: u32, rest: &[u8]) -> usize {
    match code {
        0x1b => sequence_len(rest),
        0x9b => csi_len(rest),
        _ => 0,
    }
}

/// Length of the sequence that an ESC introduces, the ESC not counted.
fn sequence_len(rest: &[u8]) -> usize {
    match rest.first() {
        Some(b'[') => 1 + csi_len(&rest[1..]),
        Some(b']') => 1 + osc_len(&rest[1..]),
        Some(b'(' | b')' | b'#') if rest.len() > 1 && rest[1].is_ascii_graphic() => 2,
        Some(byte) if (0x30..0x7f).contains(byte) => 1,
        _ => 0,
    }
}

/// Length of a CSI sequence's parameters and final byte, or 0 if there are none.
fn csi_len(rest: &[u8]) -> usize {
    let end = rest.iter().take(CSI_BYTES_MAX).position(|byte| !(0x20..0x40).contains(byte));
    end.filter(|&end| (0x40..0x7f).contains(&rest[end])).map_or(0, |end| end + 1)
}

/// Length of an OSC sequence up to a raw or escaped BEL or ST, or 0 if it is unterminated.
fn osc_len(rest: &[u8]) -> usize {
    let rest = &rest[..rest.len().min(OSC_BYTES_MAX)];
    let Some(end) = rest.iter().position(|&byte| matches!(byte, 0x07 | 0x1b | b'\n' | b'\\')) else { return 0 };
    match rest[end] {
        0x07 => end + 1,
        0x1b => end + 2.min(rest.len() - end),
        b'\\' => match code_point(&rest[end + 1..]) {
            Some((bytes, 0x07)) => end + 1 + bytes,
            Some((bytes, 0x1b)) => end + 1 + bytes + usize::from(rest.get(end + 1 + bytes) == Some(&b'\\')),
            _ => 0,
        },
        _ => 0,
    }
}

fn blanks(rest: &[u8]) -> usize {
    rest.iter().take_while(|&&byte| byte == b' ' || byte == b'\t').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bare(text: &str) -> String {
        String::from_utf8(decode_all(text.as_bytes(), Depth::Bare)).unwrap()
    }

    #[test]
    fn control_sequences_are_removed_and_escapes_decoded() {
        for (text, expected) in [
            ("a\x1b[31mb\x1b]0;title\x07c\u{9b}1md\0e\u{200b}f", "abcdef"),
            (r"a\x1b[31mb\u001b[0mc\033[1md\e[0me\x9b1mf\u{9b}2Jg", "abcdefg"),
            (r"a\x1b]0;title\x07b\\\\u001b[1mc", "abc"),
            ("a\\x2db%3Ac%3ad%25e\\u003af", "a-b:c:d%e:f"),
            ("one\n   two\\n\\tthree\\\\nfour\\\n five", "onetwothreefourfive"),
            (r#"\"q\" \\\"r\\\" \/"#, r#""q" "r" /"#),
            (r"\ud83e\udd80 größer ✓", "🦀 größer ✓"),
            ("50 % and %zz \\", "50 % and %zz "),
        ] {
            assert_eq!(bare(text), expected, "{text}");
        }
        assert_eq!(decode_all("a\x1b[1mb\nc\\\"d\\x1b[0m%41".as_bytes(), Depth::Colours), b"ab\nc\\\"d%41");
    }

    #[test]
    fn ranges_map_back_to_complete_escapes() {
        let text = r"x ab\u003acd\x1b[1mef y";
        let (view, end) = DecodedText::new(text.as_bytes(), 0, Depth::Bare);
        assert_eq!((view.bytes.as_slice(), end), (&b"x ab:cdef y"[..], text.len()));
        assert_eq!(&text[view.original(2..9)], r"ab\u003acd\x1b[1mef");
        assert_eq!(&text[view.original(4..5)], r"\u003a");
        assert_eq!(&text[view.original(6..8)], r"d\x1b[1me");
    }

    #[test]
    fn windows_overlap_in_what_they_show() {
        let text = "\\x41".repeat(WINDOW_BYTES * 2 + 100);
        let (mut windows_seen, mut covered) = (0, 0);
        windows(text.as_bytes(), Depth::Bare, 11, |view| {
            let range = view.original(0..view.bytes.len());
            assert_eq!(range.start, usize::saturating_sub(covered, 11 * 4));
            covered = range.end;
            windows_seen += 1;
        });
        assert_eq!((windows_seen, covered), (3, text.len()));
    }
}
