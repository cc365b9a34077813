//! An account in the user's own image, and its secrets.

use std::borrow::Cow;
use std::fmt;

use camino::Utf8Path;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// The longest password. A terminal accepts only lines of a limited length.
const PASSWORD_MAX_BYTES: usize = 256;

/// An account in the image: root, or a user who may run `sudo`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// The user's name.
    #[serde(default = "root")]
    pub user: String,
    /// A private SSH key without a passphrase: its file, or `{env: NAME}` for a variable with the key itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<SecretSource>,
    /// The password for the console, SSH and `sudo`, or `{env: NAME}` for a variable that holds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<SecretSource>,
    /// The key and the password, once [`Login::read_secrets`] has read them.
    #[serde(skip)]
    pub secrets: LoginSecrets,
}

fn root() -> String {
    "root".to_owned()
}

/// The secrets of an account. They are never serialized or shown.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct LoginSecrets {
    /// The text of the private key.
    pub key: Option<String>,
    /// One line without control characters; it may be empty.
    pub password: Option<String>,
}

impl fmt::Debug for LoginSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoginSecrets(…)")
    }
}

impl Login {
    /// Reads the key and the password. `variable` looks up an environment variable.
    ///
    /// # Errors
    /// Says which is missing or invalid, without quoting it.
    pub fn read_secrets(&mut self, variable: impl Fn(&str) -> Option<String>) -> Result<(), String> {
        let user = &self.user;
        let from =
            |name: &str| variable(name).ok_or_else(|| format!("the login of {user} needs ${name}, which is not set"));
        let key = self.key.as_ref().map(|source| match source {
            SecretSource::Variable { env } => from(env),
            SecretSource::Text(path) => support::files::read_document(Utf8Path::new(path))
                .map_err(|error| format!("failed to read {path}, the SSH key of {user}: {error}")),
        });
        let password = self.password.as_ref().map(|source| match source {
            SecretSource::Variable { env } => from(env),
            SecretSource::Text(text) => Ok(text.clone()),
        });
        let (key, password) = (key.transpose()?, password.transpose()?);
        if key.as_ref().is_some_and(|key| !key.contains("PRIVATE KEY-----")) {
            return Err(format!("the SSH key of {user} is not a private key in OpenSSH or PEM format"));
        }
        if password.as_deref().is_some_and(|password| !is_password(password)) {
            return Err(format!("the password of {user} is invalid, expected {PASSWORD}"));
        }
        self.secrets = LoginSecrets { key, password };
        Ok(())
    }
}

/// The rule for passwords.
pub(super) const PASSWORD: &str = "a single line of at most 256 bytes";

pub(super) fn is_password(text: &str) -> bool {
    text.len() <= PASSWORD_MAX_BYTES && !text.chars().any(char::is_control)
}

/// Where a secret comes from.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum SecretSource {
    /// The scenario has it: a password itself, or the path of a key.
    Text(String),
    /// An environment variable has it.
    Variable {
        /// The variable's name.
        env: String,
    },
}

impl fmt::Debug for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("Text(…)"),
            Self::Variable { env } => write!(f, "${env}"),
        }
    }
}

impl<'de> Deserialize<'de> for SecretSource {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Variable {
            env: String,
        }

        struct TextOrVariable;

        impl<'de> Visitor<'de> for TextOrVariable {
            type Value = SecretSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("text in quotes, or `{env: NAME}`")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<SecretSource, E> {
                Ok(SecretSource::Text(text.to_owned()))
            }

            // The default error would quote the number.
            fn visit_u64<E: de::Error>(self, _: u64) -> Result<SecretSource, E> {
                Err(E::invalid_type(de::Unexpected::Other("a number"), &self))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<SecretSource, A::Error> {
                let Variable { env } = Deserialize::deserialize(MapAccessDeserializer::new(map))?;
                Ok(SecretSource::Variable { env })
            }
        }

        deserializer.deserialize_any(TextOrVariable)
    }
}

impl JsonSchema for SecretSource {
    fn schema_name() -> Cow<'static, str> {
        "SecretSource".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "Text, or the environment variable to read.",
            "anyOf": [
                { "type": "string" },
                {
                    "type": "object",
                    "properties": { "env": { "description": "The variable's name.", "type": "string" } },
                    "required": ["env"],
                    "additionalProperties": false,
                },
            ],
        })
    }
}
