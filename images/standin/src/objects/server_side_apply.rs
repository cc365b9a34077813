//! Server-side apply: a configuration is merged into an object, and the fields that its manager no longer mentions are
//! removed. For that, `metadata.managedFields` records the fields that each manager has applied. Unlike in Kubernetes,
//! other writes are not recorded, and there are no conflicts: every apply is forced.
//!
//! A set of fields is a tree of maps in Kubernetes' format `FieldsV1`, such as `{"f:data": {"f:colour": {}}}`.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::objects::schema::{ListKind, Schema};

/// A client that applies configurations.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Manager {
    pub(crate) name: String,
    /// `status`, or empty.
    pub(crate) subresource: String,
}

/// Merges a configuration into `live`, which is null for a new object.
pub(crate) fn apply(schema: Schema<'_>, live: &Value, config: &Value, manager: &Manager) -> Value {
    let mut config = config.clone();
    drop_nulls(&mut config);
    let mut merged = live.clone();
    merge(schema, &mut merged, &config);

    let mut owned = read_managers(live);
    if owned.is_empty() && !live.is_null() {
        // As in Kubernetes, the fields of an object that was created otherwise belong to a manager of this name.
        let creator = Manager { name: "before-first-apply".to_owned(), subresource: String::new() };
        owned.insert(creator, fields_of(schema, live));
    }
    let previous = owned.remove(manager).unwrap_or_default();
    for fields in owned.values_mut() {
        disown_changed(schema, fields, live, &merged);
    }
    owned.insert(manager.clone(), fields_of(schema, &config));
    remove_unowned(schema, &mut merged, &previous, &owned.values().collect::<Vec<_>>());
    write_managers(&mut merged, &owned);
    merged
}

/// Records a write other than apply. What it has changed stays, even if a manager stops applying it.
pub(crate) fn note_update(schema: Schema<'_>, old: &Value, new: &mut Value) {
    let mut owned = read_managers(old);
    for fields in owned.values_mut() {
        disown_changed(schema, fields, old, new);
    }
    write_managers(new, &owned);
}

/// The managers of an object, with their fields.
fn read_managers(object: &Value) -> BTreeMap<Manager, Value> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let manager = |entry: &Value| Manager { name: text(&entry["manager"]), subresource: text(&entry["subresource"]) };
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let applied = entries.filter(|entry| entry["operation"] == "Apply");
    applied.map(|entry| (manager(entry), entry["fieldsV1"].clone())).collect()
}

fn write_managers(object: &mut Value, owned: &BTreeMap<Manager, Value>) {
    let entry = |(manager, fields): (&Manager, &Value)| {
        json!({
            "manager": manager.name, "subresource": manager.subresource, "operation": "Apply",
            "apiVersion": object["apiVersion"], "fieldsType": "FieldsV1", "fieldsV1": fields,
        })
    };
    let entries: Vec<Value> = owned.iter().map(entry).collect();
    let Some(metadata) = object["metadata"].as_object_mut() else { return };
    if entries.is_empty() {
        metadata.remove("managedFields");
    } else {
        metadata.insert("managedFields".to_owned(), entries.into());
    }
}

/// The key of a map's field in a set of fields.
fn field_key(name: &str) -> String {
    format!("f:{name}")
}

/// The key of a list's item in a set of fields; `None` if the list is atomic.
fn item_key(schema: Schema<'_>, item: &Value) -> Option<String> {
    let with_value = |name: &&str| match &item[*name] {
        Value::Null if *name == "protocol" => ((*name).to_owned(), json!("TCP")),
        value => ((*name).to_owned(), value.clone()),
    };
    match schema.list() {
        ListKind::Atomic => None,
        ListKind::Set => Some(format!("v:{item}")),
        ListKind::Keyed(names) => Some(format!("k:{}", Value::Object(names.iter().map(with_value).collect()))),
    }
}

/// The parts of a value that can have different managers, by their keys.
fn parts<'a>(schema: Schema<'a>, value: &'a Value) -> BTreeMap<String, (Schema<'a>, &'a Value)> {
    match value {
        Value::Object(map) if !schema.is_atomic_map() => {
            map.iter().map(|(name, part)| (field_key(name), (schema.field(name), part))).collect()
        }
        Value::Array(items) => {
            items.iter().filter_map(|item| Some((item_key(schema, item)?, (schema, item)))).collect()
        }
        _ => BTreeMap::new(),
    }
}

fn fields_of(schema: Schema<'_>, value: &Value) -> Value {
    parts(schema, value).into_iter().map(|(key, (schema, part))| (key, fields_of(schema, part))).collect()
}

/// Removes from `fields` those that differ between `old` and `new`.
fn disown_changed(schema: Schema<'_>, fields: &mut Value, old: &Value, new: &Value) {
    let Some(fields) = fields.as_object_mut() else { return };
    let (old, new) = (parts(schema, old), parts(schema, new));
    fields.retain(|key, below| match (old.get(key), new.get(key)) {
        (Some((schema, old)), Some((_, new))) if old != new => {
            disown_changed(*schema, below, old, new);
            !below.as_object().is_none_or(Map::is_empty)
        }
        (old, new) => old.is_some() == new.is_some(),
    });
}

/// Removes from `value` the fields of `previous` that are in none of the sets in `owned`.
fn remove_unowned(schema: Schema<'_>, value: &mut Value, previous: &Value, owned: &[&Value]) {
    let is_unowned = |key: &str, schema: Schema<'_>, part: &mut Value| {
        let Some(previous) = previous.get(key) else { return false };
        let owned: Vec<&Value> = owned.iter().filter_map(|fields| fields.get(key)).collect();
        remove_unowned(schema, part, previous, &owned);
        owned.is_empty()
    };
    match value {
        // A map or a list stays as long as it contains something that other writes have added.
        Value::Object(map) => map.retain(|name, part| {
            let schema = schema.field(name);
            !is_unowned(&field_key(name), schema, part) || !parts(schema, part).is_empty()
        }),
        Value::Array(items) => {
            items.retain_mut(|item| item_key(schema, item).is_none_or(|key| !is_unowned(&key, schema, item)));
        }
        _ => {}
    }
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, child| !child.is_null());
            map.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

fn merge(schema: Schema<'_>, live: &mut Value, config: &Value) {
    match (live, config) {
        (Value::Object(live), Value::Object(config)) if !schema.is_atomic_map() => {
            for (name, value) in config {
                merge(schema.field(name), live.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(live), Value::Array(config)) if schema.list() != ListKind::Atomic => {
            for item in config {
                let key = item_key(schema, item);
                match live.iter_mut().find(|existing| item_key(schema, existing) == key) {
                    Some(existing) => merge(schema, existing, item),
                    None => live.push(item.clone()),
                }
            }
        }
        (live, config) => *live = config.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a `spec` as the manager `name`.
    fn applied(live: &Value, name: &str, spec: &Value) -> Value {
        let manager = Manager { name: name.into(), subresource: String::new() };
        apply(Schema::new(false), live, &json!({"metadata": {"name": "app"}, "spec": spec}), &manager)
    }

    #[test]
    fn fields_no_longer_applied_are_removed() {
        let ports = [json!({"containerPort": 53}), json!({"containerPort": 53, "protocol": "UDP"})];
        let containers = json!([{"name": "a"}, {"name": "b", "args": ["x", "y"], "ports": ports}]);
        let more = json!({"replicas": 3, "strategy": {"type": "Recreate"}, "containers": containers});
        let less = json!({"containers": [{"name": "b", "args": ["y"], "ports": [ports[1]]}]});
        let second = applied(&applied(&Value::Null, "one", &more), "one", &less);
        assert_eq!(second["spec"], less);
        assert_eq!(applied(&second, "one", &less), second, "the same again changes nothing");
    }

    #[test]
    fn fields_of_other_managers_stay_until_they_are_changed() {
        let live = applied(&Value::Null, "one", &json!({"shared": 1, "taken": 1, "env": [{"name": "A"}]}));
        let live = applied(&live, "two", &json!({"shared": 1, "taken": 2, "env": [{"name": "B"}]}));
        assert_eq!(live["spec"], json!({"shared": 1, "taken": 2, "env": [{"name": "A"}, {"name": "B"}]}));
        let live = applied(&live, "two", &json!({}));
        assert_eq!(live["spec"], json!({"shared": 1, "env": [{"name": "A"}]}));
    }

    #[test]
    fn fields_that_other_writes_have_set_stay() {
        let old = applied(&Value::Null, "one", &json!({"replicas": 3, "labels": {"ours": "a"}}));
        let mut new = old.clone();
        new["spec"]["replicas"] = json!(5);
        new["spec"]["labels"]["theirs"] = json!("b");
        note_update(Schema::new(false), &old, &mut new);
        assert_eq!(applied(&new, "one", &json!({}))["spec"], json!({"replicas": 5, "labels": {"theirs": "b"}}));
    }

    #[test]
    fn fields_from_before_the_first_apply_stay() {
        let created = json!({"metadata": {"name": "app"}, "spec": {"containers": [{"name": "a", "image": "1"}]}});
        let patched = applied(&created, "one", &json!({"containers": [{"name": "a", "args": ["x"]}]}));
        assert_eq!(patched["spec"]["containers"], json!([{"name": "a", "image": "1", "args": ["x"]}]));
        assert_eq!(applied(&patched, "one", &json!({}))["spec"], created["spec"]);
    }

    #[test]
    fn selectors_and_the_lists_of_custom_kinds_are_replaced() {
        let live = json!({"selector": {"a": "1"}, "env": [{"name": "A"}]});
        let config = json!({"selector": {"b": "2"}, "env": [{"name": "B"}]});
        for (custom, expected) in [
            (false, json!({"selector": {"b": "2"}, "env": [{"name": "A"}, {"name": "B"}]})),
            (true, json!({"selector": {"a": "1", "b": "2"}, "env": [{"name": "B"}]})),
        ] {
            let mut merged = live.clone();
            merge(Schema::new(custom), &mut merged, &config);
            assert_eq!(merged, expected);
        }
    }
}
