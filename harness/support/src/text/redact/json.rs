//! Restricts redaction in JSON to the contents of strings, so that the document keeps its structure.

use std::ops::Range;

use serde::de::IgnoredAny;

/// Whether a text consists of one or more JSON documents and starts with an object or array.
pub(super) fn is_json(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
        && serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>().all(|document| document.is_ok())
}

/// Clips sorted, disjoint ranges to the contents of strings, and widens them to whole escapes.
pub(super) fn within_strings(json: &str, ranges: &[Range<usize>]) -> Vec<Range<usize>> {
    let mut out: Vec<Range<usize>> = Vec::new();
    let bytes = json.as_bytes();
    let mut ranges = ranges.iter().peekable();
    let (mut at, mut in_string, mut is_name) = (0, false, false);
    while at < bytes.len() {
        let unit = at..(at + unit_bytes(bytes, at, in_string)).min(bytes.len());
        at = unit.end;
        if bytes[unit.start] == b'"' {
            in_string = !in_string;
            is_name = in_string && is_plain_name(bytes, at);
            continue;
        }
        while ranges.next_if(|range| range.end <= unit.start).is_some() {}
        let Some(range) = ranges.peek() else { break };
        if !in_string || is_name || range.start >= unit.end {
            continue;
        }
        match out.last_mut() {
            Some(last) if last.end == unit.start => last.end = unit.end,
            _ => out.push(unit),
        }
    }
    out
}

/// Maximum length of a field name that is exempt from redaction.
const NAME_BYTES_MAX: usize = 40;

/// Whether the string at `from` is a field name made of plain words. Such names are kept so that programs can still
/// read the document. None of our secrets is a word without digits.
fn is_plain_name(bytes: &[u8], from: usize) -> bool {
    let length =
        bytes[from..].iter().take(NAME_BYTES_MAX + 1).take_while(|b| b.is_ascii_lowercase() || b"_-".contains(b));
    let end = from + length.count();
    bytes.get(end) == Some(&b'"') && bytes[end + 1..].iter().find(|b| !b.is_ascii_whitespace()) == Some(&b':')
}

/// Length of one character of the text. In a string, an escape counts as one, and so do both halves of a surrogate pair.
fn unit_bytes(bytes: &[u8], at: usize, in_string: bool) -> usize {
    let escaped = |at: usize| if bytes.get(at + 1) == Some(&b'u') { 6 } else { 2 };
    match bytes[at] {
        b'\\' if in_string => {
            let high = bytes.get(at + 1..at + 4).is_some_and(|unit| {
                unit[0] == b'u'
                    && unit[1].eq_ignore_ascii_case(&b'd')
                    && matches!(unit[2], b'8' | b'9' | b'a' | b'b' | b'A' | b'B')
            });
            if high && bytes.get(at + 6) == Some(&b'\\') { 6 + escaped(at + 6) } else { escaped(at) }
        }
        byte if byte < 0x80 => 1,
        _ => 1 + bytes[at + 1..].iter().take_while(|&&byte| byte & 0xc0 == 0x80).count(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_to_strings_and_widened_to_escapes() {
        let json = r#"{"a1":"c\u0041\"d","n":123}"#;
        assert!(is_json(json) && is_json(&format!("{json}\n{json}\n")) && is_json("[ 1 ]"));
        assert!(!is_json("[ 1.0] kernel") && !is_json("{") && !is_json("\"x\"") && !is_json("12"));
        let parts = |range: Range<usize>| {
            within_strings(json, std::slice::from_ref(&range)).into_iter().map(|part| &json[part]).collect::<Vec<_>>()
        };
        // A field name is kept if it is a plain word.
        assert_eq!(parts(0..json.len()), ["a1", r#"c\u0041\"d"#]);
        assert_eq!(parts(10..15), [r#"\u0041\""#]);
        assert_eq!(parts(23..26), Vec::<&str>::new());
        let pair = r#"["\ud83e\udd80x"]"#;
        let half = 9..10;
        assert_eq!(within_strings(pair, std::slice::from_ref(&half)).first(), Some(&(2..14)));
    }
}
