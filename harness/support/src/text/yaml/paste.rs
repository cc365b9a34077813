//! Detects damage in YAML pasted from a web page or chat: Markdown fences, and characters that only look like spaces.

use super::YamlError;
use super::bracket_cost::BlockScalars;

/// Characters that look like a space or are invisible, but are not whitespace in YAML.
const BLANKS: [(char, &str); 7] = [
    ('\u{a0}', "a no-break space"),
    ('\u{202f}', "a narrow no-break space"),
    ('\u{2007}', "a figure space"),
    ('\u{2003}', "an em space"),
    ('\u{3000}', "an ideographic space"),
    ('\u{200b}', "a zero-width space"),
    ('\u{feff}', "a byte-order mark"),
];

/// Finds paste damage that would make a text fail to parse or change its meaning.
#[must_use]
pub fn fault(text: &str, file: &str) -> Option<YamlError> {
    let mut scalars = BlockScalars::default();
    text.lines().enumerate().filter(|(_, line)| !scalars.is_inside(line)).find_map(|(number, line)| {
        let (column, message, expected) = fence(line).or_else(|| blank(line))?;
        Some(YamlError::new(text, file, number + 1, column + 1, String::new(), message).expected(expected))
    })
}

/// Names a character in `text` that only looks like a space, whether it is raw or escaped.
#[must_use]
pub fn space_lookalike(text: &str) -> Option<String> {
    let is_there = |blank: char| text.contains(blank) || text.contains(&blank.escape_unicode().to_string());
    BLANKS.iter().find(|(blank, _)| is_there(*blank)).map(|(blank, name)| named(*blank, name))
}

fn named(blank: char, name: &str) -> String {
    format!("{name} (U+{:04X})", u32::from(blank))
}

/// Detects a Markdown fence. No YAML line starts this way.
fn fence(line: &str) -> Option<(usize, String, &'static str)> {
    let trimmed = line.trim_start();
    let is_fence =
        trimmed.starts_with("```") || (trimmed.starts_with("~~~") && trimmed.trim_end().chars().all(|c| c == '~'));
    let column = line.chars().count() - trimmed.chars().count();
    is_fence
        .then(|| (column, "this line is a Markdown fence, not YAML".to_owned(), "only the lines between the fences"))
}

/// Detects a false space in the indentation, or after a list's dash, a key's colon or a comma in `{…}`.
fn blank(line: &str) -> Option<(usize, String, &'static str)> {
    let letters: Vec<char> = line.chars().collect();
    let fault = |column: usize| {
        let found = *letters.get(column)?;
        let (_, name) = BLANKS.iter().find(|(blank, _)| *blank == found)?;
        Some((column, format!("{} is used instead of a space", named(found, name)), "a plain space"))
    };
    let mut at = 0;
    loop {
        at += letters[at..].iter().take_while(|&&letter| letter == ' ').count();
        if let Some(found) = fault(at) {
            return Some(found);
        }
        if letters.get(at) != Some(&'-') {
            break;
        }
        at += 1;
    }
    let is_key = |letter: &&char| letter.is_alphanumeric() || "_-./\"'".contains(**letter);
    let colon = at + letters[at..].iter().take_while(is_key).count();
    let after_key = fault(colon + 1).filter(|_| letters[colon] == ':');
    after_key.or_else(|| in_braces(&letters).find_map(fault))
}

/// The columns after the colons, commas and opening brackets of `{…}` and `[…]`, except inside quotes.
fn in_braces(letters: &[char]) -> impl Iterator<Item = usize> {
    let (mut quote, mut depth) = (None, 0_usize);
    // In a plain scalar, an apostrophe is not a quote.
    let begins_value = |at: usize| matches!(letters[..at].iter().rev().find(|letter| **letter != ' '), Some(':' | '-'));
    letters.iter().enumerate().filter_map(move |(at, &letter)| {
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (Some(_), _) => return None,
            (None, '"' | '\'') if depth > 0 || begins_value(at) => quote = Some(letter),
            (None, '{' | '[') => depth += 1,
            (None, '}' | ']') => depth = depth.saturating_sub(1),
            _ => {}
        }
        (depth > 0 && quote.is_none() && "{[:,".contains(letter)).then_some(at + 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blank_in_braces_is_found_and_one_in_a_text_is_not() {
        let column = |line: &str| blank(line).map(|(column, ..)| column);
        assert_eq!(column("  - {name: a, role:\u{a0}server}"), Some(19));
        assert_eq!(column("nodes: [a,\u{a0}b]"), Some(10));
        assert_eq!(column("description: 'a: {b,\u{a0}c}'"), None);
        assert_eq!(column("description: a, b:\u{a0}c"), None);
    }
}
