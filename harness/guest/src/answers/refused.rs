//! [`Refused`], the error type of all parsers in this crate, and [`excerpt`], which quotes guest text in it.

use support::text::printable::printable;

/// Maximum number of characters of guest text in a message.
const EXCERPT_MAX_CHARS: usize = 300;
/// How many characters of its end [`excerpt_with_end`] adds.
const END_CHARS: usize = 100;

/// A guest's answer does not have the expected form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
pub struct Refused {
    /// The field's path, `users[0].user.exec`.
    pub field: String,
    /// What is wrong with it, a lowercase fragment. Never a secret.
    pub why: String,
}

impl Refused {
    pub fn new(field: impl Into<String>, why: impl Into<String>) -> Self {
        Self { field: field.into(), why: why.into() }
    }

    /// Prefixes the field's path with `parent`.
    pub fn within(self, parent: &str) -> Self {
        let separator = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        Self { field: format!("{parent}{separator}{}", self.field), why: self.why }
    }
}

/// Quotes guest text for a message: on one line, with control characters escaped, and at most 300 characters long. A
/// note gives the number of omitted characters.
pub fn excerpt(text: &str) -> String {
    let text = text.trim();
    let mut rest = text.chars();
    let start: String = rest.by_ref().take(EXCERPT_MAX_CHARS).map(|c| if c == '\n' { ' ' } else { c }).collect();
    let escaped = printable(&start);
    match rest.count() {
        0 => escaped.into_owned(),
        more => format!("{escaped}… ({more} more characters)"),
    }
}

/// Like [`excerpt`], but also quotes the end of a long text. Kubernetes gives the reason after the rejected value, which
/// may be a whole pod template.
pub(crate) fn excerpt_with_end(text: &str) -> String {
    let text = text.trim();
    let end = text.char_indices().nth_back(END_CHARS - 1).map_or(0, |(at, _)| at);
    let (start, end) = text.split_at(end);
    let end = printable(&end.replace('\n', " ")).into_owned();
    match start.chars().nth(EXCERPT_MAX_CHARS) {
        Some(_) => format!("{} …{end}", excerpt(start)),
        None => format!("{}{end}", printable(&start.replace('\n', " "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpts_are_one_line_and_mark_truncation() {
        assert_eq!(excerpt(" cni\nplugin \x1b[31mnot\u{202e} ready\n"), "cni plugin \\x1b[31mnot\\u{202e} ready");
        let long = "ü".repeat(EXCERPT_MAX_CHARS + 7);
        assert_eq!(excerpt(&long), format!("{}… (7 more characters)", "ü".repeat(EXCERPT_MAX_CHARS)));
    }

    #[test]
    fn the_end_of_a_long_text_is_kept() {
        let [start, middle, end] = [("ä", EXCERPT_MAX_CHARS), ("ö", 7), ("ü", END_CHARS)].map(|(c, n)| c.repeat(n));
        assert_eq!(excerpt_with_end(&format!("{start}{middle}{end}")), format!("{start}… (7 more characters) …{end}"));
        assert_eq!(excerpt_with_end(&format!("{start}{end}")), format!("{start}{end}"));
        assert_eq!(excerpt_with_end(" a\n\x1b "), "a \\x1b");
    }

    #[test]
    fn a_field_is_named_by_its_whole_path() {
        let refused = Refused::new("user.exec", "no");
        assert_eq!(refused.within("users[0]").to_string(), "users[0].user.exec: no");
        assert_eq!(Refused::new("[3].name", "no").within("items").field, "items[3].name");
    }
}
