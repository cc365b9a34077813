//! Deserializes a guest's JSON. Errors name the field's path, and every list is bounded.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, de};

use super::refused::{Refused, excerpt};

/// Reads one JSON document.
///
/// # Errors
/// Names the path of the first value that does not have the expected type.
pub(super) fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, Refused> {
    let document = &mut serde_json::Deserializer::from_slice(json);
    let value = serde_path_to_error::deserialize(&mut *document).map_err(|error| {
        let path = error.path().to_string();
        let field = if path == "." { "the response".to_owned() } else { excerpt(&path) };
        Refused::new(field, excerpt(&error.inner().to_string()))
    })?;
    match document.end() {
        Ok(()) => Ok(value),
        Err(error) => Err(Refused::new("the response", excerpt(&error.to_string()))),
    }
}

/// A list with at most `N` elements. A longer one is rejected at the first excess element, before the rest uses memory.
#[derive(Debug)]
pub(super) struct AtMost<T, const N: usize>(pub(super) Vec<T>);

impl<T, const N: usize> Default for AtMost<T, N> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>, const N: usize> Deserialize<'de> for AtMost<T, N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ListOf(PhantomData))
    }
}

struct ListOf<T, const N: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for ListOf<T, N> {
    type Value = AtMost<T, N>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of at most {N} elements")
    }

    /// Go writes a nil slice as `null`.
    fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(AtMost::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        loop {
            // An element beyond the limit is skipped without being built, so that it takes no memory.
            if elements.len() == N {
                return match list.next_element::<de::IgnoredAny>()? {
                    None => Ok(AtMost(elements)),
                    Some(_) => Err(de::Error::custom(format_args!("more than {N} elements"))),
                };
            }
            match list.next_element()? {
                Some(element) => elements.push(element),
                None => return Ok(AtMost(elements)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    struct Outer {
        #[serde(default)]
        items: AtMost<Inner, 2>,
    }

    #[derive(Debug, Deserialize)]
    struct Inner {
        id: u64,
    }

    #[test]
    fn errors_name_the_fields_path() {
        let ids = |json: &str| read::<Outer>(json.as_bytes()).map(|outer| outer.items.0.iter().map(|i| i.id).collect());
        assert_eq!(ids(r#"{"items":[{"id":1},{"id":2}],"other":{}}"#), Ok(vec![1, 2]));
        assert_eq!(ids(r#"{"items":null}"#), Ok(vec![]));
        assert_eq!(ids("{}"), Ok(vec![]));
        for (json, expected) in [
            (r#"{"items":[{"id":1},{"id":-1}]}"#, "items[1].id: invalid value"),
            (r#"{"items":[{"id":1},{"id":2},{"id":3}]}"#, "items: more than 2 elements"),
            (r#"{"items":[{"id":1},{"id":2},3,4]}"#, "items: more than 2 elements"),
            (r#"{"items":"\u001b[31m"}"#, "items: invalid type: string \"\\u{1b}[31m\", expected a list of at most 2"),
            (r#"{"items":{}}"#, "items: invalid type: map"),
            (r#"{"items":["#, "items: EOF"),
            ("starting", "the response: expected value"),
            ("", "the response: EOF"),
            ("{} {}", "the response: trailing characters"),
        ] {
            let refused = ids(json).unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{json}: {refused}");
        }
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        assert!(ids(&deep).is_err());
        // Unknown fields are skipped without recursion, however deeply they nest.
        assert_eq!(ids(&format!("{{\"x\":{deep}}}")), Ok(vec![]));
    }
}
