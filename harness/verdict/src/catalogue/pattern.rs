//! Lazily compiled regular expressions. A typical log only needs a few of the catalogue's hundreds of signs.

use std::sync::OnceLock;

use regex::bytes::{Captures, Match, Regex, RegexBuilder};

use super::REGEX_SIZE_MAX;

/// A validated regular expression.
#[derive(Debug)]
pub(crate) struct Pattern {
    text: String,
    /// `None` if compilation fails, which [`check`] has already ruled out.
    regex: OnceLock<Option<Regex>>,
}

/// Memory limit for the DFA of one pattern, in bytes. There are hundreds of patterns.
const DFA_BYTES_MAX: usize = 128 << 10;

fn compile(text: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(text).unicode(false).size_limit(REGEX_SIZE_MAX).dfa_size_limit(DFA_BYTES_MAX).build()
}

/// Validates an expression, compiling it only if necessary. Returns whether it matches an empty line.
pub(crate) fn check(text: &str) -> Result<bool, regex::Error> {
    let parsed = regex_syntax::ParserBuilder::new().utf8(false).unicode(false).build().parse(text);
    match parsed {
        // Few expressions can match empty text, and an assertion (`\b`) may still prevent it, so compile these to find
        // out.
        Ok(parsed) if parsed.properties().minimum_len() == Some(0) => Ok(compile(text)?.is_match(b"")),
        Ok(_) => Ok(false),
        // Compile it to get the error message of the regex crate.
        Err(_) => compile(text).map(|_| false),
    }
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Self {
        Self { text: text.to_owned(), regex: OnceLock::new() }
    }

    fn regex(&self) -> Option<&Regex> {
        self.regex.get_or_init(|| compile(&self.text).ok()).as_ref()
    }

    pub(crate) fn is_match(&self, text: &[u8]) -> bool {
        self.regex().is_some_and(|regex| regex.is_match(text))
    }

    pub(crate) fn find<'h>(&self, text: &'h [u8]) -> Option<Match<'h>> {
        self.regex()?.find(text)
    }

    pub(crate) fn captures<'h>(&self, text: &'h [u8]) -> Option<Captures<'h>> {
        self.regex()?.captures(text)
    }

    /// The names and values of the named groups that take part in the match.
    pub(crate) fn groups<'h>(&self, text: &'h str) -> Option<Vec<(&str, &'h str)>> {
        let found = self.captures(text.as_bytes())?;
        let value = |name| Some((name, text.get(found.name(name)?.range())?));
        Some(self.regex()?.capture_names().flatten().filter_map(value).collect())
    }

    pub(crate) fn has_group(&self, name: &str) -> bool {
        ["(?P<", "(?<"].iter().any(|open| self.text.contains(&format!("{open}{name}>")))
    }
}
