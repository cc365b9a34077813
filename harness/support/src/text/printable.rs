//! Makes untrusted text from guests, logs and elsewhere safe to print, so that neither a terminal nor a CI runner
//! interprets it.
//!
//! A terminal interprets control sequences (ECMA-48). They can change colours and move the cursor, but also set the
//! window title or clipboard, or hide other lines. Control characters are therefore shown as escapes (`\x1b`).
//!
//! A CI runner interprets commands in a job's output: GitHub on lines that start with `::`, and GitHub, Azure and
//! TeamCity on `##[`, `##vso[` and `##teamcity[` anywhere in a line. These can set variables, hide text or end a step.
//! A space is therefore inserted between the first two characters.

use std::borrow::Cow;

/// Escapes every character that a terminal would interpret. Line feeds, tabs and plain text are kept. A carriage return
/// before a line feed is dropped.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escaping) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        if c == '\r' && rest.peek() == Some(&'\n') {
            continue;
        }
        push(&mut out, c);
    }
    Cow::Owned(out)
}

/// Inserts a space into anything that a CI runner would treat as a command. Markdown headings are unchanged.
#[must_use]
pub fn defuse_ci_commands(text: &str) -> Cow<'_, str> {
    if !text.contains("##") && !text.contains("::") {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    let mut begins_line = true;
    for (at, c) in text.char_indices() {
        out.push(c);
        let rest = &text[at + c.len_utf8()..];
        let is_command = match c {
            '#' => rest
                .strip_prefix('#')
                .is_some_and(|name| name.starts_with(|c: char| c == '[' || c.is_ascii_alphabetic())),
            ':' if begins_line => {
                rest.strip_prefix(':').is_some_and(|name| name.starts_with(|c: char| c.is_ascii_alphabetic()))
            }
            _ => false,
        };
        if is_command {
            out.push(' ');
        }
        // A lone carriage return ends a line, too, for programs on .NET such as GitHub's runner.
        begins_line = matches!(c, '\n' | '\r') || (begins_line && c.is_whitespace());
    }
    Cow::Owned(out)
}

/// Escapes anything in JSON strings that a terminal or CI runner would interpret. The document stays equivalent, since
/// JSON can escape any character.
#[must_use]
pub fn printable_json(json: &str) -> Cow<'_, str> {
    if !json.contains(needs_escaping) && !json.contains("##") {
        return Cow::Borrowed(json);
    }
    let escaped = json.chars().fold(String::with_capacity(json.len() + 16), |mut out, c| {
        if needs_escaping(c) || (c == '#' && out.ends_with('#')) {
            out.push_str(&format!("\\u{:04x}", u32::from(c)))
        } else {
            out.push(c)
        }
        out
    });
    Cow::Owned(escaped)
}

/// Whether a terminal interprets a character: C0 except line feed and tab, DEL, C1, and bidirectional controls, which
/// can disguise text.
fn needs_escaping(c: char) -> bool {
    (c.is_control() && c != '\n' && c != '\t')
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn push(out: &mut String, c: char) {
    if !needs_escaping(c) {
        out.push(c);
    } else if u32::from(c) < 0x100 {
        out.push_str(&format!("\\x{:02x}", u32::from(c)));
    } else {
        out.push_str(&format!("\\u{{{:x}}}", u32::from(c)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A colour, a title, the C1 form of CSI, a bell, a backspace, NUL, DEL, a lone carriage return, a right-to-left
    /// override.
    const HOSTILE: &str =
        "a\x1b[31mred\x1b]0;title\x07 \u{9b}2J \x08\0\x7f over\rwritten \u{202e}cod.exe\r\nnext\tline\n";
    const SHOWN: &str =
        "a\\x1b[31mred\\x1b]0;title\\x07 \\x9b2J \\x08\\x00\\x7f over\\x0dwritten \\u{202e}cod.exe\nnext\tline\n";

    #[test]
    fn control_characters_are_escaped_and_plain_text_is_unchanged() {
        assert_eq!(printable(HOSTILE), SHOWN);
        let plain = "größer ✓ 漢字\t…\n";
        assert!(matches!(printable(plain), Cow::Borrowed(text) if text == plain));
    }

    #[test]
    fn ci_commands_are_defused() {
        let input = "a ::b::\n  ::set-output name=x::y\n##[add-path]/x ##vso[task] ###teamcity[x]\n";
        let shown = ": :error::x\na ::b::\n  : :set-output name=x::y\n# #[add-path]/x # #vso[task] ## #teamcity[x]\n";
        assert_eq!(defuse_ci_commands(&format!("::error::x\n{input}")), shown);
        assert_eq!(defuse_ci_commands(shown), shown);
        assert_eq!(defuse_ci_commands("x\r::stop-commands::y"), "x\r: :stop-commands::y");
        let plain = "## What it is\n#!/bin/sh\n::1 localhost\nK10::server:x ##\n";
        assert_eq!(defuse_ci_commands(plain), plain);
    }

    #[test]
    fn json_stays_the_same_document() {
        let value = serde_json::json!({ "said": [HOSTILE, "###[x]"] });
        let text = value.to_string();
        let shown = printable_json(&text);
        assert!(!shown.chars().any(needs_escaping) && !shown.contains("##"), "{shown}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&shown).unwrap(), value);
    }
}
