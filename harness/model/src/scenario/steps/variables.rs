//! Finds `$NAME` and `${NAME}` in a text, and replaces them with values that the text's syntax takes literally.

use std::collections::BTreeMap;
use std::ops::Range;

/// How a text is read once its variables have been replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syntax {
    Text,
    Path,
    /// A name in the Kubernetes API, or a text made of such names.
    Name,
    /// Names of things in the lab, separated by white space.
    Names,
    /// File names with `*` and `?`.
    Glob,
    Regex,
    JsonPath,
}

/// A variable in a text.
pub(super) struct Variable<'a> {
    pub(super) name: &'a str,
    pub(super) at: Range<usize>,
    /// Whether it is written as `$$NAME`.
    pub(super) is_escaped: bool,
}

pub(super) fn variables(text: &str, syntax: Syntax) -> impl Iterator<Item = Variable<'_>> {
    text.match_indices('$').filter_map(move |(start, _)| {
        let (before, rest) = (&text[..start], &text[start + 1..]);
        let (name, length) = match rest.strip_prefix('{') {
            Some(rest) => rest.split_once('}').map(|(name, _)| (name, name.len() + "${}".len()))?,
            None => rest.split(|c| !is_in_name(c)).next().map(|name| (name, name.len() + 1))?,
        };
        let is_name = name.chars().all(is_in_name) && name.starts_with(|c: char| !c.is_ascii_digit());
        // A regular expression has its own way to write a dollar sign.
        let backslashes = before.len() - before.trim_end_matches('\\').len();
        let is_literal = syntax == Syntax::Regex && !backslashes.is_multiple_of(2);
        let is_escaped = syntax != Syntax::Regex && before.ends_with('$');
        (is_name && !is_literal).then_some(Variable { name, at: start..start + length, is_escaped })
    })
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

pub(crate) fn has_variable(text: &str) -> bool {
    variables(text, Syntax::Text).any(|variable| !variable.is_escaped)
}

/// A path as it is validated before the run: a variable at its start is taken to begin with a slash.
pub(super) fn as_absolute(path: &str) -> String {
    let begins_with_variable = variables(path, Syntax::Path).any(|variable| variable.at.start == 0);
    if begins_with_variable { format!("/{path}") } else { path.to_owned() }
}

/// Replaces each variable with what `stand_in` returns for it as written, to validate the rest of the text.
pub(crate) fn masked(text: &str, syntax: Syntax, stand_in: impl Fn(&str) -> String) -> String {
    let (mut masked, mut end) = (String::new(), 0);
    for Variable { at, .. } in variables(text, syntax).filter(|variable| !variable.is_escaped) {
        masked.push_str(&text[end..at.start]);
        end = at.end;
        masked.push_str(&stand_in(&text[at]));
    }
    masked + &text[end..]
}

/// Replaces the variables that have a value. A value is not searched for further variables.
///
/// # Errors
/// Returns what was expected of a value that this syntax cannot take literally.
pub(super) fn substitute(text: &str, syntax: Syntax, values: &BTreeMap<String, String>) -> Result<String, String> {
    let (mut filled, mut end) = (String::new(), 0);
    for Variable { name, at, is_escaped } in variables(text, syntax) {
        let Some(value) = values.get(name) else { continue };
        filled.push_str(&text[end..at.start]);
        if is_escaped {
            end = at.start + 1;
        } else {
            let literal = literal(value, syntax, &filled)?;
            filled.push_str(&literal);
            end = at.end;
        }
    }
    Ok(filled + &text[end..])
}

/// Writes a value so that it stands for itself after the text `before`.
fn literal(value: &str, syntax: Syntax, before: &str) -> Result<String, String> {
    match syntax {
        Syntax::Text | Syntax::Path | Syntax::Names => Ok(value.to_owned()),
        Syntax::Name => {
            let name = value.trim();
            if name.is_empty() || !name.chars().all(|c| is_in_name(c) || "-.:/".contains(c)) {
                return Err("expected a single name".to_owned());
            }
            Ok(name.to_owned())
        }
        Syntax::Glob => Ok(value.replace('\\', r"\\").replace('*', r"\*").replace('?', r"\?")),
        Syntax::Regex => Ok(format!("(?:{})", regex::escape(value))),
        Syntax::JsonPath => in_json_path(value, before),
    }
}

fn in_json_path(value: &str, before: &str) -> Result<String, String> {
    let (mut quote, mut depth) = (None, 0_u32);
    for c in before.chars() {
        match (quote, c) {
            (Some(open), _) if open == c => quote = None,
            (None, '\'' | '"') => quote = Some(c),
            (None, '[') => depth += 1,
            (None, ']') => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    let value = if quote.is_some() { value } else { value.trim() };
    if value.contains(|c: char| c.is_control() || "'\"\\[]".contains(c)) {
        return Err("expected no quotes, brackets, backslashes or line breaks in a JSONPath".to_owned());
    }
    if quote.is_some() {
        return Ok(value.to_owned());
    }
    let is_word = !value.is_empty() && value.chars().all(|c| is_in_name(c) || c == '-');
    if depth > 0 && !is_word {
        return Err("expected a number or a word, or quotes around the variable".to_owned());
    }
    if value.is_empty() || value.contains('*') {
        return Err("expected the name of a field".to_owned());
    }
    Ok(value.replace('.', r"\."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_a_value_are_replaced() {
        let values = [("A", "$B"), ("B", "b")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        for (text, filled) in [
            ("$A $B", "$B b"),
            ("${B}c $Bc $B-c $B$B", "bc $Bc b-c bb"),
            ("$$B $${B} $$C", "$B ${B} $$C"),
            ("$ $1 ${} ${B $(B) é$", "$ $1 ${} ${B $(B) é$"),
            ("${C:-$B}", "${C:-b}"),
        ] {
            assert_eq!(substitute(text, Syntax::Text, &values).unwrap(), filled);
        }
        assert_eq!(substitute(r"\$B \$$B \\$B", Syntax::Regex, &values).unwrap(), r"\$B \$(?:b) \\(?:b)");
    }
}
