//! The patches other than server-side apply: JSON merge patch (RFC 7386), JSON patch (RFC 6902), and Kubernetes'
//! strategic merge patch, which merges the lists whose items have names.

pub(crate) use json_patch::merge as merge_patch;
use serde::Deserialize as _;
use serde_json::{Map, Value};

use crate::objects::error::ApiError;
use crate::objects::schema::{ListKind, Schema};

pub(crate) fn json_patch(target: &mut Value, patch: &Value) -> Result<(), ApiError> {
    if !patch.is_array() {
        return Err(ApiError::bad_request("invalid JSON patch: expected a list of operations"));
    }
    let rejected = |why: String| {
        ApiError::new(422, "Invalid", format!("the server rejected our request due to an error in our request: {why}"))
    };
    let operations = json_patch::Patch::deserialize(patch).map_err(|e| rejected(e.to_string()))?;
    json_patch::patch(target, &operations).map_err(|e| rejected(e.to_string()))
}

/// Merges as kubectl's patches ask for, with its `$patch`, `$retainKeys` and `$deleteFromPrimitiveList` directives.
pub(crate) fn strategic_patch(schema: Schema<'_>, target: &mut Value, patch: &Value) {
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
        let schema = schema.field(name);
        let existing = target.entry(name.clone()).or_insert(Value::Null);
        match (existing.as_array_mut(), value.as_array(), schema.list()) {
            (Some(items), Some(changes), ListKind::Keyed(keys)) => strategic_list(schema, items, changes, keys[0]),
            (Some(items), Some(changes), ListKind::Set) => {
                let new: Vec<Value> = changes.iter().filter(|c| !items.contains(c)).cloned().collect();
                items.extend(new);
            }
            (_, Some(_), _) => *existing = value.clone(),
            _ => strategic_patch(schema, existing, value),
        }
    }
}

/// Merges items that have the same `key`.
fn strategic_list(schema: Schema<'_>, items: &mut Vec<Value>, changes: &[Value], key: &str) {
    if changes.iter().any(|c| c["$patch"] == "replace") {
        items.clear();
    }
    for change in changes.iter().filter(|c| c["$patch"] != "replace") {
        let at = items.iter().position(|item| item[key] == change[key]);
        match (at, change["$patch"] == "delete") {
            (Some(at), true) => drop(items.remove(at)),
            (None, true) => {}
            (Some(at), false) => strategic_patch(schema, &mut items[at], change),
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
            json!([{"op": "remove", "path": "/first"}, {"op": "test", "path": "/l/0", "value": 9}]),
            json!([{"op": "rename", "path": "/first"}]),
            json!({}),
        ] {
            assert!(json_patch(&mut object, &wrong).is_err(), "{wrong}");
        }
        assert_eq!(object["first"], 1);
    }

    #[test]
    fn a_strategic_patch_merges_containers_by_their_names() {
        let mut pod = json!({"spec": {"containers": [{"name": "a", "image": "1"}, {"name": "b"}], "nodeName": "n"}});
        let patch = json!({"spec": {
            "$setElementOrder/containers": [{"name": "a"}], "nodeName": null,
            "containers": [{"name": "a", "image": "2"}, {"name": "b", "$patch": "delete"}, {"name": "c"}],
        }});
        strategic_patch(Schema::new(false), &mut pod, &patch);
        assert_eq!(pod, json!({"spec": {"containers": [{"name": "a", "image": "2"}, {"name": "c"}]}}));
    }
}
