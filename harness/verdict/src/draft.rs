//! Drafts a new failure mode from log lines. Variable parts such as numbers and ids are generalised, and the rest
//! becomes the pattern of a sign.

use crate::blame::Blame;
use crate::catalogue::{ANCHOR_BYTES_MIN, Class, Kind, Meaning, Mode, Rule, Scope, Sign};
use crate::disturbance::DeliberateCause;
use crate::excerpt::{PART_BYTES_MAX, excerpt, message_start};
use crate::false_matches::is_command;
use crate::line::LineReader;
use crate::verdict::Confidence;

/// Maximum part of a line used for a pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 160;
/// Maximum length of a generated anchor, in bytes.
const ANCHOR_BYTES_MAX: usize = 48;
/// Maximum number of lines in a drafted mode.
pub const LINES_MAX: usize = 8;
/// A word of at least this many hexadecimal digits is an id if one of them is a decimal digit.
const HEX_MIN: usize = 6;

/// Drafts a mode that matches once a line like each of `lines` was seen, in any order and on any nodes.
///
/// # Errors
///
/// Returns the zero-based index of the first line that cannot become a sign.
pub fn mode(id: &str, name: &str, lines: &[&[u8]]) -> Result<Mode, usize> {
    let stem = id.to_ascii_lowercase();
    let mut signs: Vec<Sign> = Vec::new();
    for (n, line) in lines.iter().take(LINES_MAX).enumerate() {
        let sign = sign(format!("{stem}-{}", n + 1), line).ok_or(n)?;
        if !signs.iter().any(|old| old.pattern == sign.pattern) {
            signs.push(sign);
        }
    }
    let rule = Rule {
        name: "all signs seen".to_owned(),
        all: signs.iter().map(|sign| vec![sign.name.clone()]).collect(),
        ordered: false,
        same_address: false,
        values_differ: false,
        within_s: None,
        scope: Scope::Lab,
        none: Vec::new(),
        outnumbered_by: Vec::new(),
        unless_recovered_by: Vec::new(),
        recovered_by: Vec::new(),
        last_resort: false,
        measured: false,
        shows: crate::catalogue::Shows::Cause,
        possibilities: Vec::new(),
        worst_effect: None,
        ends_wait: crate::catalogue::EndsWait::Never,
        allowance_s: None,
        // Modes with higher confidence take precedence until the user raises this value.
        confidence: Confidence::Low,
        because: "the log contains the selected lines".to_owned(),
        unconfirmed: None,
    };
    Ok(Mode {
        id: id.to_owned(),
        kind: Kind::Failure,
        name: name.to_owned(),
        summary: format!("{name}."),
        class: Class::Configuration,
        attribution: Blame::Environment,
        worst_effect: crate::catalogue::Effect::default(),
        deliberate_cause: DeliberateCause::default(),
        phases: Vec::new(),
        signs,
        rules: vec![rule],
        explains: Vec::new(),
        contributing: Vec::new(),
        looks_like: Vec::new(),
        confirmed_by: Vec::new(),
        check: None,
        remedy: vec!["describe the fix here".to_owned()],
        remedy_if: Vec::new(),
        remedy_in_run: Vec::new(),
        remedy_host_idle: Vec::new(),
        remedy_unscaled: Vec::new(),
        prevention: Vec::new(),
        references: Vec::new(),
    })
}

fn sign(name: String, raw: &[u8]) -> Option<Sign> {
    let line = LineReader::new().read(raw);
    if line.ignored || is_command(&line.message) {
        return None;
    }
    // Redacted, so that no token gets into a file.
    let text = excerpt(&line.message, message_start(&line.message), PART_BYTES_MAX);
    let (start, end) = message_of(&text);
    let message = &text[start..end];
    let pattern = pattern(message);
    let anchor = anchor(message)?;
    Some(Sign {
        name,
        meaning: Meaning::FatalUnlessRecovered,
        says: "the selected line".to_owned(),
        effect: None,
        time_out: None,
        anchors: vec![anchor],
        pattern,
        unless: None,
        unless_thing: None,
        start: false,
        at_startup: false,
        marked: false,
        ending: None,
        sources: Vec::new(),
        counts: None,
        examples: vec![text.clone()],
        recovered_by: Vec::new(),
        not_examples: Vec::new(),
    })
}

/// The range of the message in a line, without the level and source location.
fn message_of(text: &str) -> (usize, usize) {
    let fields = ["msg=\"", "\"msg\":\""];
    let quoted = fields.iter().find_map(|field| text.find(field).map(|at| at + field.len()));
    let klog = || text.find("] ").filter(|at| text[..*at].contains(".go:")).map(|at| at + 2);
    let start = quoted.or_else(klog).unwrap_or(0);
    let bytes = text.as_bytes();
    let closed = quoted.and_then(|_| (start..bytes.len()).find(|&n| bytes[n] == b'"' && bytes[n - 1] != b'\\'));
    let end = closed.unwrap_or(text.len()).min(start + PATTERN_BYTES_MAX);
    (start, text.floor_char_boundary(end))
}

/// Numbers, addresses and versions.
const NUMBER: &str = "[0-9.]+";
/// A time such as `300s`, `4m59.12s` or `12.5ms`.
const TIME: &str = "[0-9][0-9.hmsnu]*";

/// A piece of a message: its constant text, and the pattern of what varies after it.
struct Piece<'a> {
    constant: &'a str,
    varies: Option<&'static str>,
}

impl Piece<'_> {
    fn is_word(&self) -> bool {
        self.varies.is_some() || self.constant.starts_with(|c: char| c.is_ascii_alphanumeric())
    }
}

/// Splits a message into words and separators.
fn pieces(message: &str) -> Vec<Piece<'_>> {
    let mut out = Vec::new();
    let mut rest = message;
    while let Some(first) = rest.chars().next() {
        let in_word = first.is_ascii_alphanumeric();
        let end = rest.find(|c: char| c.is_ascii_alphanumeric() != in_word).unwrap_or(rest.len());
        let (length, piece) = match amount(rest, &rest[..end]) {
            Some((length, pattern)) => (length, Piece { constant: "", varies: Some(pattern) }),
            None if in_word => (end, generalised(&rest[..end])),
            None => (end, Piece { constant: &rest[..end], varies: None }),
        };
        out.push(piece);
        rest = &rest[length..];
    }
    out
}

/// The length of the amount (a number, a time or a size) that a text begins with, and the pattern for it. `word` is the
/// text's first word.
fn amount(text: &str, word: &str) -> Option<(usize, &'static str)> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    if digits == 0 {
        return None;
    }
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number = text[..end].trim_end_matches('.').len();
    if !text[number..].starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Some((number, NUMBER));
    }
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '.').unwrap_or(text.len());
    let time = text[..end].trim_end_matches('.');
    if is_time(time) {
        return Some((time.len(), TIME));
    }
    let is_id = word.len() >= HEX_MIN && word.bytes().all(|b| b.is_ascii_hexdigit());
    let has_unit = word[digits..].bytes().all(|b| b.is_ascii_alphabetic());
    (has_unit && !is_id).then_some((digits, NUMBER))
}

/// Whether a text is one or more numbers with units of time.
fn is_time(text: &str) -> bool {
    const UNITS: [&str; 6] = ["ns", "us", "ms", "s", "m", "h"];
    let mut rest = text;
    while !rest.is_empty() {
        let unit = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        let mut tails = UNITS.iter().filter_map(|name| unit.strip_prefix(name));
        // A unit must be followed by a digit or the end, so that `ms` is not mistaken for `m`.
        let Some(after) = tails.find(|after| after.is_empty() || after.starts_with(|c: char| c.is_ascii_digit()))
        else {
            return false;
        };
        if unit.len() == rest.len() {
            return false;
        }
        rest = after;
    }
    !text.is_empty()
}

/// Generalises a word that begins with a letter or is an id.
fn generalised(word: &str) -> Piece<'_> {
    if !word.bytes().any(|b| b.is_ascii_digit()) {
        return Piece { constant: word, varies: None };
    }
    if word.len() >= HEX_MIN && word.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Piece { constant: "", varies: Some("[0-9a-fA-F]+") };
    }
    let constant = word.trim_end_matches(|c: char| c.is_ascii_digit());
    Piece { constant, varies: (constant.len() < word.len()).then_some("[0-9]+") }
}

fn pattern(message: &str) -> String {
    let mut out = String::new();
    for piece in pieces(message) {
        // A run of spaces matches any number of spaces.
        if piece.constant.len() > 1 && piece.constant.bytes().all(|b| b == b' ') {
            out.push_str(" +");
            continue;
        }
        out.push_str(&regex::escape(piece.constant));
        out.push_str(piece.varies.unwrap_or_default());
    }
    out
}

/// The longest constant text of a message that JSON does not escape.
fn anchor(message: &str) -> Option<String> {
    let mut pieces: Vec<String> = vec![String::new()];
    let add = |text: &str, pieces: &mut Vec<String>| {
        for c in text.chars() {
            if (' '..='~').contains(&c) && !"\"\\<>&".contains(c) {
                if let Some(last) = pieces.last_mut() {
                    last.push(c);
                }
            } else {
                pieces.push(String::new());
            }
        }
    };
    for piece in self::pieces(message) {
        add(if !piece.is_word() && piece.constant.contains("  ") { "\n" } else { piece.constant }, &mut pieces);
        if piece.varies.is_some() {
            pieces.push(String::new());
        }
    }
    let longest = pieces.iter().map(|piece| piece.trim()).max_by_key(|piece| piece.len())?;
    let anchor = longest[..longest.len().min(ANCHOR_BYTES_MAX)].trim();
    (anchor.len() >= ANCHOR_BYTES_MIN).then(|| anchor.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Catalogue, Classifier, Context, scan_reader};

    #[test]
    fn drafted_mode_matches_its_line_with_other_numbers() {
        for (line, again) in [
            (
                r#"time="2026-11-21T02:44:00Z" level=fatal msg="switch sw-7 refused \"trunk\" on port 12""#,
                r#"Nov 22 04:00:00 n2 k3s[9]: time="2026-11-22T04:00:00Z" level=fatal msg="switch sw-9 refused \"trunk\" on port 4""#,
            ),
            (
                "E1121 02:43:13.118840      12 server.go:134] \"lease of 0a1b2c3d lost\" err=\"x\"",
                "E1122 05:43:13.118840       9 server.go:201] \"lease of ffee0011 lost\" err=\"x\"",
            ),
            (
                "    because: curl: (7) Failed to connect to 10.0.0.1 port 80 after 3 ms",
                "curl: (7) Failed to connect to 10.9.0.14 port 8080 after 12 ms",
            ),
            ("##[error]lab: no answer from sw-1 (10.0.0.3) in 30 s", "lab: no answer from sw-22 (10.9.0.14) in 5.5 s"),
            ("lab: no lease of k3s within 299.12s, 3 tries, 12GB", "lab: no lease of k3s within 5m0s, 12 tries, 8GB"),
            ("lab: trunk 7 gone after 1h2m3.5s", "lab: trunk 12 gone after 12.5ms"),
        ] {
            let mode = mode("SITE-1", "the switch", &[line.as_bytes()]).unwrap();
            let catalogue = Catalogue::from_modes(vec![mode]).unwrap();
            for text in [line, again] {
                let mut classifier = Classifier::new(&catalogue);
                scan_reader("x.log", text.as_bytes(), &mut classifier).unwrap();
                assert_eq!(classifier.conclude(&Context::default()).id.as_deref(), Some("SITE-1"), "{text}");
            }
            let mut other = Classifier::new(&catalogue);
            scan_reader("x.log", &b"all is well on port 12\n"[..], &mut other).unwrap();
            assert_eq!(other.conclude(&Context::default()).id, None);
        }
    }

    #[test]
    fn drafted_mode_yields_to_a_high_confidence_mode() {
        let sure = {
            let mut sure = mode("FM-X", "the cause", &[b"the switch refused the trunk"]).unwrap();
            sure.rules[0].confidence = Confidence::High;
            sure
        };
        let made = mode("SITE-1", "what followed", &[b"lab: gave up"]).unwrap();
        let catalogue = Catalogue::from_modes(vec![made, sure]).unwrap();
        let mut classifier = Classifier::new(&catalogue);
        scan_reader("x.log", &b"lab: gave up\nthe switch refused the trunk\n"[..], &mut classifier).unwrap();
        assert_eq!(classifier.conclude(&Context::default()).id.as_deref(), Some("FM-X"));
    }

    #[test]
    fn line_of_numbers_is_rejected() {
        assert_eq!(mode("SITE-1", "x", &[b"the switch refused it", b"12 34 56.7"]).unwrap_err(), 1);
    }
}
