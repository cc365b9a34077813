//! Records which manager has set which field (`metadata.managedFields`), and implements server-side apply with that: an
//! applied configuration is merged into the object, fields that its manager no longer mentions are removed, and a
//! change of another manager's field is a conflict.
//! Source: Kubernetes' documentation of server-side apply; apimachinery `pkg/util/managedfields`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::objects::error::{ApiError, Cause};
use crate::objects::paths::{self, ListKind, Path, PathError, Schema, Step};

/// Maximum number of separate `Update` managers. Beyond it, the oldest ones are merged, as in the real API.
const MAX_UPDATERS: usize = 10;

/// Fields of `metadata` without an owner: they name the object, or the API server sets them.
const NOT_OWNED: &[&str] =
    &["name", "namespace", "creationTimestamp", "generation", "managedFields", "resourceVersion", "selfLink", "uid"];

/// The manager that writes an object.
#[derive(Debug, Clone)]
pub(crate) struct Writer {
    pub(crate) name: String,
    /// `status`, or empty.
    pub(crate) subresource: &'static str,
    pub(crate) api_version: String,
    pub(crate) now: String,
}

/// One entry of `metadata.managedFields`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Manager {
    name: String,
    apply: bool,
    subresource: String,
    api_version: String,
    time: String,
    fields: BTreeSet<Path>,
}

impl Manager {
    fn is(&self, writer: &Writer, apply: bool) -> bool {
        self.name == writer.name && self.apply == apply && self.subresource == writer.subresource
    }

    /// How the message of a conflict names the manager.
    fn show(&self) -> String {
        let subresource = if self.subresource.is_empty() {
            String::new()
        } else {
            format!(" with subresource {:?}", self.subresource)
        };
        format!("{:?}{subresource} using {}", self.name, self.api_version)
    }
}

fn read(object: Option<&Value>) -> Vec<Manager> {
    let entries = object.and_then(|o| o["metadata"]["managedFields"].as_array()).into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    entries
        .map(|entry| {
            let mut fields = BTreeSet::new();
            read_fields(&entry["fieldsV1"], &mut Vec::new(), &mut fields);
            Manager {
                name: text(&entry["manager"]),
                apply: entry["operation"] == "Apply",
                subresource: text(&entry["subresource"]),
                api_version: text(&entry["apiVersion"]),
                time: text(&entry["time"]),
                fields,
            }
        })
        .collect()
}

fn read_fields(node: &Value, path: &mut Path, fields: &mut BTreeSet<Path>) {
    let Some(map) = node.as_object() else { return };
    if !path.is_empty() && (map.is_empty() || map.contains_key(".")) {
        fields.insert(path.clone());
    }
    for (key, child) in map {
        let step = match key.split_once(':') {
            Some(("f", name)) => Step::Field(name.to_owned()),
            Some(("k", keys)) => Step::Item(keys.to_owned()),
            Some(("v", value)) => Step::Member(value.to_owned()),
            _ => continue,
        };
        path.push(step);
        read_fields(child, path, fields);
        path.pop();
    }
}

fn write_fields(fields: &BTreeSet<Path>) -> Value {
    let mut root = json!({});
    for path in fields {
        let mut node = &mut root;
        for step in path {
            let key = match step {
                Step::Field(name) => format!("f:{name}"),
                Step::Item(keys) => format!("k:{keys}"),
                Step::Member(value) => format!("v:{value}"),
            };
            node = &mut node[key];
            if node.is_null() {
                *node = json!({});
            }
        }
        // The mark `.` says that the value itself is owned, not only parts of it.
        node["."] = json!({});
    }
    unmark_leaves(&mut root);
    root
}

fn unmark_leaves(node: &mut Value) {
    let Some(map) = node.as_object_mut() else { return };
    if map.len() == 1 {
        map.remove(".");
    }
    map.iter_mut().filter(|(key, _)| *key != ".").for_each(|(_, child)| unmark_leaves(child));
}

fn write(object: &mut Value, mut managers: Vec<Manager>) {
    managers.retain(|m| !m.fields.is_empty());
    while managers.iter().filter(|m| !m.apply).count() > MAX_UPDATERS {
        let Some(oldest) = managers.iter().position(|m| !m.apply) else { break };
        let mut old = managers.remove(oldest);
        if let Some(next) = managers.iter_mut().find(|m| !m.apply) {
            next.fields.append(&mut old.fields);
            "ancient-changes".clone_into(&mut next.name);
        }
    }
    let entries: Vec<Value> = managers
        .iter()
        .map(|m| {
            let mut entry = json!({
                "manager": m.name, "operation": if m.apply { "Apply" } else { "Update" }, "apiVersion": m.api_version,
                "time": m.time, "fieldsType": "FieldsV1", "fieldsV1": write_fields(&m.fields),
            });
            if !m.subresource.is_empty() {
                entry["subresource"] = json!(m.subresource);
            }
            entry
        })
        .collect();
    let Some(metadata) = object["metadata"].as_object_mut() else { return };
    if entries.is_empty() {
        metadata.remove("managedFields");
    } else {
        metadata.insert("managedFields".to_owned(), json!(entries));
    }
}

fn owned(schema: Schema, object: &Value) -> Result<BTreeMap<Path, Value>, PathError> {
    let mut leaves = paths::leaves(schema, object)?;
    leaves.retain(|path, _| match path.as_slice() {
        [] => false,
        [Step::Field(first)] => first != "apiVersion" && first != "kind" && first != "metadata",
        [Step::Field(first), Step::Field(second), ..] => first != "metadata" || !NOT_OWNED.contains(&second.as_str()),
        _ => true,
    });
    Ok(leaves)
}

/// Records the fields that a write other than apply has changed between `old` and `new` as the writer's.
pub(crate) fn note_update(schema: Schema, old: Option<&Value>, new: &mut Value, writer: &Writer) {
    let mut managers = read(old);
    let before = old.map_or_else(|| Ok(BTreeMap::new()), |o| owned(schema, o));
    // An object that the schema does not describe keeps the owners it had.
    if let (Ok(before), Ok(after)) = (before, owned(schema, new)) {
        let changed: BTreeSet<Path> = after
            .iter()
            .filter(|(path, value)| before.get(*path) != Some(value))
            .map(|(path, _)| path.clone())
            .collect();
        for manager in &mut managers {
            // The changed fields are given to the writer below.
            manager.fields.retain(|path| after.contains_key(path) && !changed.contains(path));
        }
        change_ownership(&mut managers, writer, false, |fields| fields.extend(changed));
    }
    write(new, managers);
}

/// Changes which fields a writer owns. The entry's time changes only if the fields do.
fn change_ownership(
    managers: &mut Vec<Manager>,
    writer: &Writer,
    apply: bool,
    change: impl FnOnce(&mut BTreeSet<Path>),
) {
    let at = managers.iter().position(|m| m.is(writer, apply));
    let mut manager = at.map_or_else(
        || Manager {
            name: writer.name.clone(),
            apply,
            subresource: writer.subresource.to_owned(),
            api_version: writer.api_version.clone(),
            time: writer.now.clone(),
            fields: BTreeSet::new(),
        },
        |at| managers[at].clone(),
    );
    change(&mut manager.fields);
    match at {
        Some(at) if managers[at] == manager => {}
        Some(at) => {
            manager.time.clone_from(&writer.now);
            managers[at] = manager;
        }
        None => managers.push(manager),
    }
}

/// Merges an applied configuration into the existing object, if there is one.
pub(crate) fn apply(
    schema: Schema,
    live: Option<&Value>,
    config: &Value,
    writer: &Writer,
    force: bool,
) -> Result<Value, ApiError> {
    let mut config = config.clone();
    drop_nulls(&mut config);
    let untyped = |error: PathError| {
        let text = |field: &str| config["metadata"][field].as_str().unwrap_or_default();
        // The real API reports this as an internal error without a reason.
        let message = format!(
            "failed to create typed patch object ({}/{}; {}, Kind={}): {error}",
            text("namespace"),
            text("name"),
            writer.api_version,
            config["kind"].as_str().unwrap_or_default()
        );
        ApiError::new(500, "", message)
    };
    let wanted = owned(schema, &config).map_err(untyped)?;
    let empty = BTreeMap::new();
    let live_leaves = live.map_or(Ok(empty), |o| owned(schema, o)).unwrap_or_default();
    let mut managers = read(live);

    let differs = |path: &Path| live_leaves.get(path) != wanted.get(path);
    let mut conflicts = Vec::new();
    for manager in managers.iter_mut().filter(|m| !m.is(writer, true)) {
        let taken: Vec<Path> =
            manager.fields.iter().filter(|p| wanted.contains_key(*p) && differs(p)).cloned().collect();
        for path in taken {
            manager.fields.remove(&path);
            conflicts.push((manager.show(), paths::show(&path)));
        }
    }
    if !force && !conflicts.is_empty() {
        return Err(conflict(&conflicts));
    }

    let mut merged = live.cloned().unwrap_or_else(|| json!({}));
    merge(schema, &mut merged, &config, &mut Vec::new());
    let mine = managers.iter().find(|m| m.is(writer, true)).map(|m| m.fields.clone()).unwrap_or_default();
    // Short paths come first: a list's item is removed as a whole, or keeps its keys if others own a part of it.
    for path in mine.iter().filter(|p| !is_key(p)).filter(|p| !wanted.contains_key(*p)) {
        let others = |m: &Manager| !m.is(writer, true) && m.fields.iter().any(|f| f.starts_with(path));
        if !managers.iter().any(others) {
            paths::remove(schema, &mut merged, path, 0);
        }
    }
    change_ownership(&mut managers, writer, true, |fields| *fields = wanted.into_keys().collect());
    write(&mut merged, managers);
    Ok(merged)
}

/// Whether a field is one of the keys that identify its list's item.
fn is_key(path: &[Step]) -> bool {
    let [.., Step::Item(keys), Step::Field(name)] = path else { return false };
    serde_json::from_str::<Value>(keys).is_ok_and(|keys| keys.get(name).is_some())
}

fn conflict(conflicts: &[(String, String)]) -> ApiError {
    let causes: Vec<Cause> = conflicts
        .iter()
        .map(|(manager, field)| Cause {
            reason: "FieldManagerConflict",
            message: format!("conflict with {manager}"),
            field: field.clone(),
        })
        .collect();
    if let [(manager, field)] = conflicts {
        let message = format!("Apply failed with 1 conflict: conflict with {manager}: {field}");
        return ApiError::managers_conflict(message, &causes);
    }
    let mut lines = Vec::new();
    let mut last = None;
    for (manager, field) in conflicts {
        if last != Some(manager) {
            lines.push(format!("conflicts with {manager}:"));
            last = Some(manager);
        }
        lines.push(format!("- {field}"));
    }
    let message = format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"));
    ApiError::managers_conflict(message, &causes)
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

fn merge(schema: Schema, live: &mut Value, config: &Value, path: &mut Path) {
    match (live, config) {
        (Value::Object(live), Value::Object(config)) if !schema.is_atomic_map(path) => {
            for (name, value) in config {
                path.push(Step::Field(name.clone()));
                match live.get_mut(name) {
                    Some(existing) => merge(schema, existing, value, path),
                    None => drop(live.insert(name.clone(), value.clone())),
                }
                path.pop();
            }
        }
        (Value::Array(live), Value::Array(config)) if schema.list(path) != ListKind::Atomic => {
            let kind = schema.list(path);
            let step = |item: &Value| paths::item_step(kind, item).ok().flatten();
            for item in config {
                let Some(wanted) = step(item) else { continue };
                match live.iter_mut().find(|existing| step(existing).as_ref() == Some(&wanted)) {
                    Some(existing) => {
                        path.push(wanted);
                        merge(schema, existing, item, path);
                        path.pop();
                    }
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

    fn writer(name: &str) -> Writer {
        Writer { name: name.into(), subresource: "", api_version: "apps/v1".into(), now: "t".into() }
    }

    fn app(replicas: Option<u32>, containers: &[&str]) -> Value {
        let containers: Vec<Value> = containers.iter().map(|c| json!({"name": c, "image": format!("{c}:1")})).collect();
        let mut app = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "app"},
            "spec": {"template": {"spec": {"containers": containers}}},
        });
        if let Some(replicas) = replicas {
            app["spec"]["replicas"] = json!(replicas);
        }
        app
    }

    fn applied(live: Option<&Value>, config: &Value, name: &str, force: bool) -> Result<Value, ApiError> {
        apply(Schema::BuiltIn, live, config, &writer(name), force)
    }

    #[test]
    fn fields_no_longer_applied_are_removed() {
        let first = applied(None, &app(Some(3), &["a", "b"]), "one", false).unwrap();
        let second = applied(Some(&first), &app(None, &["b"]), "one", false).unwrap();
        assert_eq!(second["spec"], app(None, &["b"])["spec"]);
        let mut shared = first.clone();
        shared["spec"]["template"]["spec"]["containers"][0]["image"] = json!("a:2");
        note_update(Schema::BuiltIn, Some(&first), &mut shared, &writer("other"));
        let kept = applied(Some(&shared), &app(None, &["b"]), "one", false).unwrap();
        let left = json!({"name": "a", "image": "a:2"});
        assert_eq!(kept["spec"]["template"]["spec"]["containers"][0], left, "the other's part stays, with its name");
        let again = applied(Some(&second), &app(None, &["b"]), "one", false).unwrap();
        assert_eq!(again, second, "the same again changes nothing");
    }

    #[test]
    fn changing_a_foreign_field_conflicts_unless_forced() {
        let mut live = applied(None, &app(Some(3), &["a"]), "one", false).unwrap();
        let before = live.clone();
        live["spec"]["replicas"] = json!(5);
        note_update(Schema::BuiltIn, Some(&before), &mut live, &writer("scaler"));

        let refused = applied(Some(&live), &app(Some(3), &["a"]), "one", false).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "Apply failed with 1 conflict: conflict with \"scaler\" using apps/v1: .spec.replicas"
        );
        assert_eq!((refused.code, &refused.status()["details"]["causes"][0]["field"]), (409, &json!(".spec.replicas")));

        let forced = applied(Some(&live), &app(Some(3), &["a"]), "one", true).unwrap();
        assert_eq!(forced["spec"]["replicas"], 3);
        assert_eq!(forced["metadata"]["managedFields"].as_array().unwrap().len(), 1, "the scaler owns nothing now");

        // Managers that apply the same value share the field, and it stays when one of them drops it.
        let shared = applied(Some(&live), &app(Some(5), &["a"]), "one", false).unwrap();
        let dropped = applied(Some(&shared), &app(None, &["a"]), "one", false).unwrap();
        assert_eq!(dropped["spec"]["replicas"], 5);
    }

    #[test]
    fn owners_are_written_as_the_api_writes_them() {
        let live = applied(None, &app(Some(1), &["a"]), "one", false).unwrap();
        assert_eq!(
            live["metadata"]["managedFields"],
            json!([{
                "manager": "one", "operation": "Apply", "apiVersion": "apps/v1", "time": "t", "fieldsType": "FieldsV1",
                "fieldsV1": {"f:spec": {"f:replicas": {}, "f:template": {"f:spec": {"f:containers": {
                    "k:{\"name\":\"a\"}": {".": {}, "f:image": {}, "f:name": {}},
                }}}}},
            }])
        );
        let managers = read(Some(&live));
        let mut copy = live.clone();
        write(&mut copy, managers);
        assert_eq!(copy, live);
    }

    #[test]
    fn updaters_are_bounded() {
        let mut live = json!({"metadata": {"name": "x"}});
        for number in 0..30 {
            let before = live.clone();
            live["metadata"]["labels"][format!("l{number}")] = json!("1");
            note_update(Schema::BuiltIn, Some(&before), &mut live, &writer(&format!("w{number}")));
        }
        let managers = read(Some(&live));
        assert_eq!(managers.len(), MAX_UPDATERS);
        assert_eq!(managers.iter().map(|m| m.fields.len()).sum::<usize>(), 30);
    }
}
