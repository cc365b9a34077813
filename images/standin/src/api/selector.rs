//! Query parameters and Kubernetes' selectors.

use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::objects::error::ApiError;

#[derive(Debug, Default)]
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|p| !p.is_empty()).map(|p| {
            let (key, value) = p.split_once('=').unwrap_or((p, ""));
            (percent_decode(key), percent_decode(value))
        });
        Self(pairs.collect())
    }
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }
    pub(super) fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(k, _)| k == key).map(|(_, v)| v.as_str())
    }
    /// Whether a write is to do everything except for storing the result.
    pub(super) fn is_dry_run(&self) -> bool {
        self.get("dryRun").is_some_and(|stages| !stages.is_empty())
    }
    /// `true`, `1`, or the bare name.
    pub(super) fn is_true(&self, key: &str) -> bool {
        matches!(self.get(key), Some("true" | "1" | ""))
    }
}

pub(super) fn percent_decode(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

#[derive(Debug, PartialEq, Eq)]
enum Requirement {
    In(String, Vec<String>),
    NotIn(String, Vec<String>),
    Exists(String),
    Absent(String),
}

/// Selects objects by their fields and labels.
#[derive(Debug, Default)]
pub(super) struct Filter {
    /// Whether the field must or must not have the value, its JSON pointer, and the value.
    fields: Vec<(bool, String, String)>,
    labels: Vec<Requirement>,
}

impl Filter {
    /// Reads `fieldSelector` and `labelSelector`.
    pub(super) fn parse(query: &Query) -> Result<Self, ApiError> {
        let mut filter = Self::default();
        for term in query.get("fieldSelector").unwrap_or_default().split(',').filter(|t| !t.is_empty()) {
            let (equal, key, value) =
                equality(term).ok_or_else(|| ApiError::bad_request(format!("invalid selector: '{term}'")))?;
            filter.fields.push((equal, format!("/{}", key.replace('.', "/")), value.to_owned()));
        }
        for term in split_terms(query.get("labelSelector").unwrap_or_default()) {
            let requirement = requirement(term);
            let unreadable = || ApiError::bad_request(format!("unable to parse requirement: {term}"));
            filter.labels.push(requirement.ok_or_else(unreadable)?);
        }
        Ok(filter)
    }

    pub(super) fn matches(&self, object: &Value) -> bool {
        let field = |pointer: &str| match object.pointer(pointer) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        };
        let labels = &object["metadata"]["labels"];
        let has = |key: &str, values: &[String]| labels[key].as_str().is_some_and(|v| values.iter().any(|w| w == v));
        self.fields.iter().all(|(equal, pointer, value)| (field(pointer) == *value) == *equal)
            && self.labels.iter().all(|r| match r {
                Requirement::In(key, values) => has(key, values),
                Requirement::NotIn(key, values) => !has(key, values),
                Requirement::Exists(key) => !labels[key.as_str()].is_null(),
                Requirement::Absent(key) => labels[key.as_str()].is_null(),
            })
    }
}

fn equality(term: &str) -> Option<(bool, &str, &str)> {
    if let Some((key, value)) = term.split_once("!=") {
        return Some((false, key.trim(), value.trim()));
    }
    let (key, value) = term.split_once("==").or_else(|| term.split_once('='))?;
    Some((true, key.trim(), value.trim()))
}

/// Splits at commas outside parentheses.
fn split_terms(text: &str) -> Vec<&str> {
    let (mut depth, mut start, mut terms) = (0_u32, 0, Vec::new());
    for (at, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                terms.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    terms.push(&text[start..]);
    terms.into_iter().map(str::trim).filter(|t| !t.is_empty()).collect()
}

fn requirement(term: &str) -> Option<Requirement> {
    let valid = |key: &str| !key.is_empty() && !key.contains([' ', '(', ')', '=', '!']);
    if let Some(list) = term.strip_suffix(')') {
        let (head, list) = list.split_once('(')?;
        let values = list.split(',').map(|v| v.trim().to_owned()).collect();
        let mut words = head.split_whitespace();
        let (key, operator) = (words.next()?.to_owned(), words.next()?);
        return match operator {
            "in" => Some(Requirement::In(key, values)),
            "notin" => Some(Requirement::NotIn(key, values)),
            _ => None,
        };
    }
    if let Some((equal, key, value)) = equality(term) {
        let (key, values) = (valid(key).then(|| key.to_owned())?, vec![value.to_owned()]);
        return Some(if equal { Requirement::In(key, values) } else { Requirement::NotIn(key, values) });
    }
    match term.strip_prefix('!') {
        Some(key) => valid(key.trim()).then(|| Requirement::Absent(key.trim().to_owned())),
        None => valid(term).then(|| Requirement::Exists(term.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn filter(query: &str) -> Result<Filter, ApiError> {
        Filter::parse(&Query::parse(query))
    }

    #[test]
    fn selectors_select() {
        let node = json!({
            "metadata": {"name": "a", "labels": {"role": "etcd", "arch": "amd64"}}, "status": {"phase": "Pending"},
        });
        for (query, expected) in [
            ("", true),
            ("fieldSelector=metadata.name%3Da", true),
            ("fieldSelector=metadata.name!=a", false),
            ("fieldSelector=status.phase%3DPending,spec.nodeName%3D", true),
            ("labelSelector=role", true),
            ("labelSelector=%21role", false),
            ("labelSelector=role%3Detcd,arch+in+(amd64,arm64)", true),
            ("labelSelector=arch+notin+(amd64)", false),
            ("labelSelector=role!=etcd", false),
        ] {
            assert_eq!(filter(query).unwrap().matches(&node), expected, "{query}");
        }
    }

    #[test]
    fn malformed_selectors_are_rejected() {
        assert!(filter("fieldSelector=spec.podCIDR").is_err());
        assert!(filter("labelSelector=a+b").is_err());
    }

    #[test]
    fn bare_names_are_true() {
        assert!(Query::parse("verbose&x=1").is_true("verbose"));
        assert!(!Query::parse("watch=false").is_true("watch"));
    }
}
