//! The token of a cluster, for scenarios that set one.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use support::text::redact::SECRET_BYTES_MIN;

const TOKEN_MAX_BYTES: usize = 256;

/// The secret that nodes join with: just the password, as k3s accepts it when a cluster first starts. It has a minimum
/// length, because a shorter secret could not be redacted from records.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Token(String);

impl Token {
    /// The token itself, for k3s.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

impl TryFrom<String> for Token {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // k3s trims the token when it reads it back from its file.
        let is_one_line = text.trim() == text && !text.contains(char::is_control);
        if text.starts_with("K10") {
            return Err("a token that starts with `K10` belongs to an existing cluster, expected only its password, \
                 which follows the last `:`"
                .to_owned());
        }
        if (SECRET_BYTES_MIN..=TOKEN_MAX_BYTES).contains(&text.len()) && is_one_line {
            return Ok(Self(text));
        }
        Err(format!(
            "invalid token, expected {SECRET_BYTES_MIN} to {TOKEN_MAX_BYTES} bytes on one line, without spaces around them"
        ))
    }
}

impl JsonSchema for Token {
    fn schema_name() -> Cow<'static, str> {
        "Token".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "The secret that nodes join with.",
            "type": "string",
            "minLength": SECRET_BYTES_MIN,
            "maxLength": TOKEN_MAX_BYTES,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_never_appear_in_debug_output_or_errors() {
        let read = |text: &str| Token::try_from(text.to_owned());
        let token = read("s3cret-token").unwrap();
        assert_eq!((token.expose(), format!("{token:?}").as_str()), ("s3cret-token", "Token(…)"));
        for wrong in ["short", " padded", "K10abcdef::server:s3cret", "two\nlines"] {
            let refused = read(wrong).unwrap_err();
            assert!(!refused.contains(wrong), "{refused}");
        }
    }
}
