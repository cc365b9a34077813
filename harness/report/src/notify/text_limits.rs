//! Truncates texts to a service's limits, and defuses mentions.
//!
//! Every service counts characters differently. This module counts UTF-16 units, which is never less than their count.

/// The zero-width word joiner. It is inserted after characters that could start a mention.
const JOINER: char = '\u{2060}';

/// Writes each character with `escaped`, and truncates the result to `units_max` UTF-16 units. A truncated text ends in
/// `…`.
pub(crate) fn truncate_escaped(text: &str, units_max: usize, escaped: impl Fn(char, &mut String)) -> String {
    let (mut out, mut units, mut cut_at) = (String::new(), 0, 0);
    for c in text.chars() {
        let before = out.len();
        escaped(c, &mut out);
        units += out[before..].encode_utf16().count();
        if units > units_max {
            out.truncate(cut_at);
            out.push('…');
            return out;
        }
        if units < units_max {
            cut_at = out.len();
        }
    }
    out
}

/// Escapes a character for unformatted text, in which mentions would still work.
pub(crate) fn escape_mentions(c: char, out: &mut String) {
    out.push(c);
    if matches!(c, '@' | '<') {
        out.push(JOINER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_truncated_only_if_too_long() {
        let cut = |text: &str, units_max| truncate_escaped(text, units_max, escape_mentions);
        assert_eq!(cut("abc", 3), "abc");
        assert_eq!(cut("abcd", 3), "ab…");
        assert_eq!(cut("a@b", 4), "a@\u{2060}b");
        assert_eq!(cut("a@b", 3), "a…", "an escape is whole or not there");
        assert_eq!(cut("a😀b", 4), "a😀b");
        assert_eq!(cut("a😀b", 3), "a…");
        assert_eq!(cut("", 0), "");
    }
}
