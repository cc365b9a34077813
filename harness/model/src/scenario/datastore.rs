//! The datastore of a cluster.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, Serializer};

/// The URL schemes that k3s accepts for external datastores. `etcd://` means its embedded etcd.
const SCHEMES: [&str; 6] = ["http", "https", "postgres", "postgresql", "mysql", "nats"];
const ENDPOINT_MAX_BYTES: usize = 1024;

/// Where a cluster stores its objects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Datastore {
    /// Embedded etcd on its servers.
    #[default]
    Etcd,
    /// A SQLite file on its only server.
    Sqlite,
    /// An external database at this endpoint, which may contain a password.
    External(String),
}

impl Datastore {
    #[must_use]
    pub fn is_etcd(&self) -> bool {
        *self == Self::Etcd
    }

    /// The endpoint of an external database; `None` for etcd and SQLite.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        match self {
            Self::External(endpoint) => Some(endpoint),
            Self::Etcd | Self::Sqlite => None,
        }
    }

    /// Serializes it as it is displayed.
    pub(crate) fn serialize_without_password<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Hides the password.
impl fmt::Display for Datastore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&k3s::secrets::hide("datastore", &String::from(self.clone())))
    }
}

impl From<Datastore> for String {
    fn from(datastore: Datastore) -> Self {
        match datastore {
            Datastore::Etcd => "etcd".to_owned(),
            Datastore::Sqlite => "sqlite".to_owned(),
            Datastore::External(endpoint) => endpoint,
        }
    }
}

impl TryFrom<String> for Datastore {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "etcd" => return Ok(Self::Etcd),
            "sqlite" => return Ok(Self::Sqlite),
            _ => {}
        }
        let scheme = text.split_once("://").map(|(scheme, _)| scheme);
        if scheme.is_some_and(|scheme| SCHEMES.contains(&scheme))
            && text.len() <= ENDPOINT_MAX_BYTES
            && !text.contains(char::is_control)
        {
            return Ok(Self::External(text));
        }
        // The message does not repeat the text, because it may contain a password.
        Err(format!(
            "invalid datastore, expected `etcd`, `sqlite`, or an endpoint such as http://db:2379 (schemes: {})",
            SCHEMES.join(", ")
        ))
    }
}

impl JsonSchema for Datastore {
    fn schema_name() -> Cow<'static, str> {
        "Datastore".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "Where the cluster stores its objects: embedded `etcd`, `sqlite` on a single server, or the endpoint of an external database.",
            "anyOf": [
                { "enum": ["etcd", "sqlite"] },
                { "type": "string", "pattern": format!("^({})://", SCHEMES.join("|")) },
            ],
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::Config as ProptestConfig;

    use super::*;

    proptest::proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn no_form_of_a_plan_has_the_password(password in "[ -~]{1,20}") {
            let mut plan = crate::plan::testing::plan_of("smoke");
            plan.datastore = format!("mysql://k3s:{password}@tcp(db:3306)/k3s").try_into().unwrap();
            let shown = "mysql://k3s:[redacted]@tcp(db:3306)/k3s";
            assert_eq!(serde_json::to_value(&plan).unwrap()["datastore"], shown);
            assert!(plan.render_text().contains(shown));
        }
    }

    #[test]
    fn datastores_are_named_or_have_an_endpoint() {
        let read = |text: &str| Datastore::try_from(text.to_owned());
        for text in ["etcd", "sqlite", "http://db:2379,http://db-2:2379", "mysql://k3s:p$w@tcp(db:3306)/k3s"] {
            assert_eq!(String::from(read(text).unwrap()), text);
        }
        for wrong in ["", "mysql", "etcd://db", "sqlite:///a", "http://a\nb"] {
            let refused = read(wrong).unwrap_err();
            assert!(refused.starts_with("invalid datastore"), "{refused}");
        }
    }
}
