//! Reads objects of any kind, from lists and watches of the Kubernetes API.
//!
//! Objects are kept complete, since users may query any field. Only their names and their number are checked here.
//! Source: <https://kubernetes.io/docs/reference/using-api/api-concepts/>.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::json::{self, AtMost};
use super::nodes::{ApiStatus, is_plain_version, is_subdomain};
use super::refused::{Refused, excerpt};

/// Maximum number of objects in a list.
const OBJECTS_MAX: usize = 5_000;
/// Maximum size of an object's name.
const NAME_MAX_BYTES: usize = 1024;

/// Objects by namespace and name, and the version from which a watch continues.
#[derive(Debug, Default, PartialEq)]
pub struct ObjectList {
    pub objects: BTreeMap<ObjectKey, Value>,
    /// The list's `resourceVersion`, checked to be safe in a URL.
    pub version: String,
}

/// Namespace and name.
pub type ObjectKey = (String, String);

/// One event of a watch.
#[derive(Debug, PartialEq)]
pub enum ObjectEvent {
    /// An object was added or has changed.
    Changed(ObjectKey, Value),
    /// An object was deleted.
    Deleted(ObjectKey),
    /// Nothing has changed.
    Bookmark,
    /// The watch has failed.
    Failed(ApiStatus),
}

#[derive(Deserialize)]
struct List {
    metadata: Meta,
    items: AtMost<Value, OBJECTS_MAX>,
}

#[derive(Deserialize)]
struct Meta {
    #[serde(rename = "resourceVersion")]
    resource_version: String,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    object: Value,
}

impl ObjectList {
    /// Parses a list response.
    pub fn parse(body: &[u8]) -> Result<Self, Refused> {
        let List { metadata, items } = json::read(body)?;
        if !is_plain_version(&metadata.resource_version) {
            let why = format!("`{}` is not a valid version", excerpt(&metadata.resource_version));
            return Err(Refused::new("metadata.resourceVersion", why));
        }
        let objects = items.0.into_iter().map(|object| Ok((key(&object)?, object)));
        Ok(Self { objects: objects.collect::<Result<_, Refused>>()?, version: metadata.resource_version })
    }
}

impl ObjectEvent {
    /// Reads one line of a watch.
    pub fn parse(line: &[u8]) -> Result<Self, Refused> {
        let Event { kind, object } = json::read(line)?;
        match kind.as_str() {
            "ADDED" | "MODIFIED" => Ok(Self::Changed(key(&object)?, object)),
            "DELETED" => key(&object).map(Self::Deleted),
            "BOOKMARK" => Ok(Self::Bookmark),
            "ERROR" => Ok(Self::Failed(ApiStatus::parse(
                object["code"].as_u64().and_then(|code| u16::try_from(code).ok()).unwrap_or_default(),
                object.to_string().as_bytes(),
            ))),
            other => Err(Refused::new("type", format!("unknown event type `{}`", excerpt(other)))),
        }
    }
}

/// Extracts an object's `uid` from the response to its deletion. The response is the object itself if its removal is
/// still pending, or else a `Status` that identifies it. `None` if the response has no `uid`.
pub fn deleted_uid(body: &[u8]) -> Result<Option<String>, Refused> {
    let answer: Value = json::read(body)?;
    let uid = answer["metadata"]["uid"].as_str().or_else(|| answer["details"]["uid"].as_str());
    Ok(uid.map(str::to_owned))
}

/// Namespace and name of an object.
///
/// # Errors
/// The object has no name, or one that is not valid.
pub fn key(object: &Value) -> Result<ObjectKey, Refused> {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    let (namespace, name) = (text("namespace"), text("name"));
    // Most kinds have stricter rules, but RBAC accepts any path segment: `alice@example.com`.
    let is_segment = !matches!(name.as_str(), "" | "." | "..") && !name.contains(['/', '%']);
    if !is_segment || name.len() > NAME_MAX_BYTES || name.contains(char::is_control) {
        return Err(Refused::new("metadata.name", format!("`{}` is not a valid name", excerpt(&name))));
    }
    if !namespace.is_empty() && !is_subdomain(&namespace) {
        return Err(Refused::new("metadata.namespace", format!("`{}` is not a valid name", excerpt(&namespace))));
    }
    Ok((namespace, name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_delete_response_identifies_the_object() {
        let uid = |answer: Value| deleted_uid(answer.to_string().as_bytes()).unwrap();
        let held = json!({"kind": "Pod", "metadata": {"name": "web", "uid": "a-1"}, "details": {"uid": "b-2"}});
        assert_eq!(uid(held).unwrap(), "a-1");
        let gone =
            json!({"kind": "Status", "metadata": {}, "status": "Success", "details": {"name": "web", "uid": "b-2"}});
        assert_eq!(uid(gone).unwrap(), "b-2");
        assert_eq!(uid(json!({"kind": "Status", "details": null})), None);
        assert!(deleted_uid(b"deleted").is_err());
    }

    #[test]
    fn a_name_is_one_path_segment() {
        let is_valid = |name: &str| key(&json!({"metadata": {"name": name}})).is_ok();
        assert!(is_valid("system:alice@example.com"));
        for name in ["", "..", "a/b", "a%2Fb", "\x1b[2J", &"a".repeat(NAME_MAX_BYTES + 1)] {
            assert!(!is_valid(name), "{name:?}");
        }
    }

    #[test]
    fn lists_and_events_name_what_is_refused() {
        let object = json!({"metadata": {"name": "web", "namespace": "default"}, "status": {"phase": "Running"}});
        let list = json!({"metadata": {"resourceVersion": "7"}, "items": [object]}).to_string();
        let list = ObjectList::parse(list.as_bytes()).unwrap();
        let web = ("default".to_owned(), "web".to_owned());
        assert_eq!(list.objects[&web]["status"]["phase"], "Running");
        let event = |kind: &str| ObjectEvent::parse(json!({"type": kind, "object": object}).to_string().as_bytes());
        assert_eq!(event("DELETED").unwrap(), ObjectEvent::Deleted(web));
        assert!(event("SPOILT").unwrap_err().to_string().starts_with("type: "));
        let gone =
            json!({"type": "ERROR", "object": {"kind": "Status", "code": 410, "message": "too old"}}).to_string();
        assert!(matches!(ObjectEvent::parse(gone.as_bytes()), Ok(ObjectEvent::Failed(status)) if status.code == 410));
    }
}
