//! Paths to the values in an object, down to the items of lists that Kubernetes treats as maps (`containers` by their
//! name). Kubernetes' schema defines which lists and maps are merged and which are atomic; the tables here cover the
//! commonly applied kinds. Source: `listType`, `listMapKey` and `structType` in `k8s.io/api`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Map, Value, json};

/// One step from a value to a part of it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Field(String),
    /// The item of a list whose keys have these values, as JSON.
    Item(String),
    /// The item of a list that is a set, as JSON.
    Member(String),
}

pub(crate) type Path = Vec<Step>;

/// How the items of a list are identified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListKind {
    /// The list is a single value.
    Atomic,
    Set,
    /// By these fields.
    Keyed(&'static [&'static str]),
}

/// A value whose parts cannot be named by paths, such as a list with two items of the same key.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{path}: {why}")]
pub(crate) struct PathError {
    path: String,
    why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Schema {
    BuiltIn,
    /// The schema of a custom kind: maps are merged and lists are atomic, except in `metadata`.
    Custom,
}

/// Names of maps that are atomic and are not merged.
const ATOMIC_MAPS: &[&str] = &[
    "configMapKeyRef",
    "fieldRef",
    "labelSelector",
    "namespaceSelector",
    "nodeSelector",
    "objectRef",
    "podSelector",
    "resourceFieldRef",
    "roleRef",
    "scaleTargetRef",
    "secretKeyRef",
    "selector",
];

impl Schema {
    pub(crate) fn is_atomic_map(self, path: &[Step]) -> bool {
        self == Self::BuiltIn && matches!(path.last(), Some(Step::Field(name)) if ATOMIC_MAPS.contains(&name.as_str()))
    }

    /// How the list at `path` is merged.
    pub(crate) fn list(self, path: &[Step]) -> ListKind {
        use ListKind::{Atomic, Keyed, Set};
        let field = |step: Option<&Step>| match step {
            Some(Step::Field(name)) => name.clone(),
            _ => String::new(),
        };
        let name = field(path.last());
        let parent = field(path.len().checked_sub(2).and_then(|at| path.get(at)));
        let in_item = matches!(path.len().checked_sub(2).and_then(|at| path.get(at)), Some(Step::Item(_)));
        match (name.as_str(), self) {
            ("finalizers", _) if parent == "metadata" => Set,
            ("ownerReferences", _) => Keyed(&["uid"]),
            (_, Self::Custom) => Atomic,
            (
                "containers"
                | "initContainers"
                | "ephemeralContainers"
                | "volumes"
                | "imagePullSecrets"
                | "env"
                | "secrets",
                _,
            ) => Keyed(&["name"]),
            ("ports", _) if in_item => Keyed(&["containerPort", "protocol"]),
            ("ports", _) if path.len() == 2 => Keyed(&["port", "protocol"]),
            ("volumeMounts", _) => Keyed(&["mountPath"]),
            ("volumeDevices", _) => Keyed(&["devicePath"]),
            ("conditions", _) if parent == "status" => Keyed(&["type"]),
            ("addresses", _) if parent == "status" => Keyed(&["type"]),
            ("hostAliases", _) => Keyed(&["ip"]),
            ("topologySpreadConstraints", _) => Keyed(&["topologyKey", "whenUnsatisfiable"]),
            _ => Atomic,
        }
    }
}

/// The step to an item of a list; `None` if the list is atomic.
pub(crate) fn item_step(kind: ListKind, item: &Value) -> Result<Option<Step>, String> {
    match kind {
        ListKind::Atomic => Ok(None),
        ListKind::Set => Ok(Some(Step::Member(item.to_string()))),
        ListKind::Keyed(keys) => {
            let mut found = Map::new();
            for key in keys {
                let value = match &item[key] {
                    Value::Null if *key == "protocol" => json!("TCP"),
                    Value::Null => {
                        return Err(format!("associative list with keys has an element that omits key field {key:?}"));
                    }
                    value => value.clone(),
                };
                found.insert((*key).to_owned(), value);
            }
            Ok(Some(Step::Item(Value::Object(found).to_string())))
        }
    }
}

/// The path as the API writes it in messages: `.spec.template.spec.containers[name="app"].image`.
pub(crate) fn show(path: &[Step]) -> String {
    let mut text = String::new();
    for step in path {
        // Writing to a string cannot fail.
        let _ = match step {
            Step::Field(name) => write!(text, ".{name}"),
            Step::Member(value) => write!(text, "[={value}]"),
            Step::Item(keys) => {
                let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
                let keys: Vec<String> = keys.iter().map(|(key, value)| format!("{key}={value}")).collect();
                write!(text, "[{}]", keys.join(","))
            }
        };
    }
    text
}

/// Every value of an object that can have an owner, by its path: scalars, atomic or empty lists and maps, and the items
/// of keyed lists (as `null`).
pub(crate) fn leaves(schema: Schema, object: &Value) -> Result<BTreeMap<Path, Value>, PathError> {
    let mut found = BTreeMap::new();
    collect(schema, object, &mut Vec::new(), &mut found)?;
    Ok(found)
}

fn collect(schema: Schema, value: &Value, path: &mut Path, found: &mut BTreeMap<Path, Value>) -> Result<(), PathError> {
    match value {
        Value::Object(map) if !map.is_empty() && !schema.is_atomic_map(path) => {
            for (name, value) in map {
                path.push(Step::Field(name.clone()));
                collect(schema, value, path, found)?;
                path.pop();
            }
        }
        Value::Array(items) if !items.is_empty() && schema.list(path) != ListKind::Atomic => {
            let kind = schema.list(path);
            for (index, item) in items.iter().enumerate() {
                let error = |why: String| PathError { path: show(path), why: format!("element {index}: {why}") };
                let Some(step) = item_step(kind, item).map_err(error)? else { continue };
                path.push(step);
                if found.insert(path.clone(), Value::Null).is_some() {
                    let entry = show(path.last().map(std::slice::from_ref).unwrap_or_default());
                    path.pop();
                    return Err(PathError { path: show(path), why: format!("duplicate entries for key {entry}") });
                }
                if let (ListKind::Keyed(_), Value::Object(_)) = (kind, item) {
                    collect(schema, item, path, found)?;
                }
                path.pop();
            }
        }
        _ => {
            found.insert(path.clone(), value.clone());
        }
    }
    Ok(())
}

/// Removes the value at `path`, and any maps and lists that become empty as a result.
pub(crate) fn remove(schema: Schema, value: &mut Value, path: &[Step], done: usize) {
    let Some(step) = path.get(done) else { return };
    let last = done + 1 == path.len();
    match (value, step) {
        (Value::Object(map), Step::Field(name)) => {
            let Some(child) = map.get_mut(name) else { return };
            if !last {
                remove(schema, child, path, done + 1);
                let empty = child.as_object().is_some_and(Map::is_empty) || child.as_array().is_some_and(Vec::is_empty);
                if !empty {
                    return;
                }
            }
            map.remove(name);
        }
        (Value::Array(items), step) => {
            let kind = schema.list(&path[..done]);
            let Some(at) = items.iter().position(|i| item_step(kind, i).ok().flatten().as_ref() == Some(step)) else {
                return;
            };
            if last {
                items.remove(at);
            } else {
                remove(schema, &mut items[at], path, done + 1);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_keyed_lists_have_paths_of_their_own() {
        let pod =
            json!({"spec": {"containers": [{"name": "a", "ports": [{"containerPort": 80}], "args": ["x", "y"]}]}});
        let shown: Vec<String> = leaves(Schema::BuiltIn, &pod).unwrap().keys().map(|p| show(p)).collect();
        assert_eq!(
            shown,
            [
                ".spec.containers[name=\"a\"]",
                ".spec.containers[name=\"a\"].args",
                ".spec.containers[name=\"a\"].name",
                ".spec.containers[name=\"a\"].ports[containerPort=80,protocol=\"TCP\"]",
                ".spec.containers[name=\"a\"].ports[containerPort=80,protocol=\"TCP\"].containerPort",
            ]
        );
        assert_eq!(leaves(Schema::Custom, &pod).unwrap().len(), 1, "lists of custom kinds are whole");
    }

    #[test]
    fn missing_and_duplicate_list_keys_are_rejected() {
        let pod = json!({"spec": {"containers": [{"image": "x"}]}});
        assert_eq!(
            leaves(Schema::BuiltIn, &pod).unwrap_err().to_string(),
            ".spec.containers: element 0: associative list with keys has an element that omits key field \"name\""
        );
        let pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "a"}]}});
        assert!(
            leaves(Schema::BuiltIn, &pod).unwrap_err().to_string().contains("duplicate entries for key [name=\"a\"]")
        );
    }

    #[test]
    fn removal_also_removes_empty_parents() {
        let mut object =
            json!({"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
        let label = [Step::Field("metadata".into()), Step::Field("labels".into()), Step::Field("a".into())];
        remove(Schema::BuiltIn, &mut object, &label, 0);
        let item =
            [Step::Field("spec".into()), Step::Field("containers".into()), Step::Item("{\"name\":\"a\"}".into())];
        remove(Schema::BuiltIn, &mut object, &item, 0);
        assert_eq!(object, json!({"spec": {"containers": [{"name": "b"}]}}));
    }
}
