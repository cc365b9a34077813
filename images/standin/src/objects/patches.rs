//! The patches other than server-side apply: JSON merge patch (RFC 7386), JSON patch (RFC 6902), and Kubernetes'
//! strategic merge patch, which merges the lists whose items have names.

use serde_json::{Map, Value};

use crate::objects::error::ApiError;
use crate::objects::paths::{ListKind, Path, Schema, Step};

/// RFC 7386: maps are merged, `null` deletes, everything else replaces.
pub(crate) fn merge_patch(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Some(target) = target.as_object_mut() else { return };
    for (name, value) in patch {
        if value.is_null() {
            target.remove(name);
        } else {
            merge_patch(target.entry(name.clone()).or_insert(Value::Null), value);
        }
    }
}

/// RFC 6902, with the operations test, add, replace, remove, copy and move.
pub(crate) fn json_patch(target: &mut Value, patch: &Value) -> Result<(), ApiError> {
    let operations = patch.as_array().ok_or_else(|| ApiError::bad_request("a JSON patch is a list of operations"))?;
    for operation in operations {
        let (op, path) = (operation["op"].as_str().unwrap_or_default(), operation["path"].as_str().unwrap_or_default());
        let failed = |why: &str| {
            let why =
                format!("the server rejected our request due to an error in our request: {op} operation {why}: {path}");
            ApiError::new(422, "Invalid", why)
        };
        let from = || operation["from"].as_str().and_then(|from| target.pointer(from)).cloned();
        match op {
            "test" if target.pointer(path) == Some(&operation["value"]) => {}
            "test" => return Err(failed("did not hold")),
            "remove" => drop(take(target, path).ok_or_else(|| failed("does not apply"))?),
            "replace" => {
                *target.pointer_mut(path).ok_or_else(|| failed("does not apply"))? = operation["value"].clone();
            }
            "add" => put(target, path, operation["value"].clone()).ok_or_else(|| failed("does not apply"))?,
            "copy" => {
                let value = from().ok_or_else(|| failed("does not apply"))?;
                put(target, path, value).ok_or_else(|| failed("does not apply"))?;
            }
            "move" => {
                let from = operation["from"].as_str().unwrap_or_default();
                let value = take(target, from).ok_or_else(|| failed("does not apply"))?;
                put(target, path, value).ok_or_else(|| failed("does not apply"))?;
            }
            _ => return Err(failed("is unknown")),
        }
    }
    Ok(())
}

/// The parent of the value that a JSON pointer refers to, and the value's name in it.
fn parent<'a>(target: &'a mut Value, pointer: &str) -> Option<(&'a mut Value, String)> {
    let (parent, name) = pointer.rsplit_once('/')?;
    Some((target.pointer_mut(parent)?, name.replace("~1", "/").replace("~0", "~")))
}

fn take(target: &mut Value, pointer: &str) -> Option<Value> {
    match parent(target, pointer)? {
        (Value::Object(map), name) => map.remove(&name),
        (Value::Array(items), name) => {
            let at = name.parse().ok().filter(|at| *at < items.len())?;
            Some(items.remove(at))
        }
        _ => None,
    }
}

fn put(target: &mut Value, pointer: &str, value: Value) -> Option<()> {
    if pointer.is_empty() {
        *target = value;
        return Some(());
    }
    match parent(target, pointer)? {
        (Value::Object(map), name) => drop(map.insert(name, value)),
        (Value::Array(items), name) if name == "-" => items.push(value),
        (Value::Array(items), name) => {
            let at = name.parse().ok().filter(|at| *at <= items.len())?;
            items.insert(at, value);
        }
        _ => return None,
    }
    Some(())
}

/// Merges as kubectl's patches ask for, with its `$patch`, `$retainKeys` and `$deleteFromPrimitiveList` directives.
pub(crate) fn strategic_patch(schema: Schema, target: &mut Value, patch: &Value) {
    strategic(schema, target, patch, &mut Vec::new());
}

fn strategic(schema: Schema, target: &mut Value, patch: &Value, path: &mut Path) {
    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return;
    };
    if changes.get("$patch").is_some_and(|p| p == "replace" || p == "delete") || !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Some(target) = target.as_object_mut() else { return };
    if let Some(kept) = changes.get("$retainKeys").and_then(Value::as_array) {
        target.retain(|name, _| kept.iter().any(|k| k == name));
    }
    for (name, value) in changes {
        if let Some(list) = name.strip_prefix("$deleteFromPrimitiveList/") {
            let gone = value.as_array().map(Vec::as_slice).unwrap_or_default();
            if let Some(items) = target.get_mut(list).and_then(Value::as_array_mut) {
                items.retain(|item| !gone.contains(item));
            }
            continue;
        }
        // `$setElementOrder` only affects the order for readers; the other directives are handled above.
        if name.starts_with('$') {
            continue;
        }
        if value.is_null() {
            target.remove(name);
            continue;
        }
        path.push(Step::Field(name.clone()));
        let existing = target.entry(name.clone()).or_insert(Value::Null);
        match (existing.as_array_mut(), value.as_array(), schema.list(path)) {
            (Some(items), Some(changes), ListKind::Keyed(keys)) => {
                strategic_list(schema, items, changes, keys[0], path);
            }
            (Some(items), Some(changes), ListKind::Set) => {
                let new: Vec<Value> = changes.iter().filter(|c| !items.contains(c)).cloned().collect();
                items.extend(new);
            }
            (_, Some(_), _) => *existing = value.clone(),
            _ => strategic(schema, existing, value, path),
        }
        path.pop();
    }
}

/// Merges items that have the same `key`.
fn strategic_list(schema: Schema, items: &mut Vec<Value>, changes: &[Value], key: &str, path: &mut Path) {
    if changes.iter().any(|c| c["$patch"] == "replace") {
        items.clear();
    }
    for change in changes.iter().filter(|c| c["$patch"] != "replace") {
        let at = items.iter().position(|item| item[key] == change[key]);
        match (at, change["$patch"] == "delete") {
            (Some(at), true) => drop(items.remove(at)),
            (None, true) => {}
            (Some(at), false) => {
                path.push(Step::Item(change[key].to_string()));
                strategic(schema, &mut items[at], change, path);
                path.pop();
            }
            (None, false) => items.push(change.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_merge_patch_deletes_what_is_null() {
        let mut object = json!({"a": {"b": 1, "c": 2}, "d": [1]});
        merge_patch(&mut object, &json!({"a": {"b": null, "e": {"f": null, "g": 1}}, "d": [2]}));
        assert_eq!(object, json!({"a": {"c": 2, "e": {"g": 1}}, "d": [2]}));
    }

    #[test]
    fn json_patches_apply_in_order_or_not_at_all() {
        let mut object = json!({"a": {"x/y": 1}, "l": [1, 3]});
        let patch = json!([
            {"op": "test", "path": "/a/x~1y", "value": 1}, {"op": "remove", "path": "/a/x~1y"},
            {"op": "add", "path": "/l/1", "value": 2}, {"op": "add", "path": "/l/-", "value": 4},
            {"op": "move", "from": "/l/0", "path": "/first"},
        ]);
        json_patch(&mut object, &patch).unwrap();
        assert_eq!(object, json!({"a": {}, "l": [2, 3, 4], "first": 1}));
        for wrong in [
            json!([{"op": "remove", "path": "/nothing"}]),
            json!([{"op": "add", "path": "/l/9", "value": 1}]),
            json!({}),
        ] {
            assert!(json_patch(&mut object, &wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_strategic_patch_merges_containers_by_their_names() {
        let mut pod = json!({"spec": {"containers": [{"name": "a", "image": "1"}, {"name": "b"}], "nodeName": "n"}});
        let patch = json!({"spec": {
            "$setElementOrder/containers": [{"name": "a"}], "nodeName": null,
            "containers": [{"name": "a", "image": "2"}, {"name": "b", "$patch": "delete"}, {"name": "c"}],
        }});
        strategic_patch(Schema::BuiltIn, &mut pod, &patch);
        assert_eq!(pod, json!({"spec": {"containers": [{"name": "a", "image": "2"}, {"name": "c"}]}}));
    }
}
