//! Reads, lists, creates, changes and deletes objects. A write reads an object, changes it, and stores it
//! if its revision is unchanged. After a concurrent write it starts over, unless the client specified the revision.

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Response};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::api::kube::{Part, Target};
use crate::api::request;
use crate::api::selector::{Filter, Query};
use crate::api::{App, Body, respond, scale, table};
use crate::object_fields;
use crate::objects::deletion::{self, Deleted};
use crate::objects::error::ApiError;
use crate::objects::kinds::{self, Kind};
use crate::objects::schema::Schema;
use crate::objects::server_side_apply::{self, Manager};
use crate::objects::{patches, prepare, store, validate};

/// Maximum number of attempts for a write that conflicts with concurrent writes.
const ATTEMPTS: u32 = 10;
const PATCH_TYPES: &str = "application/json-patch+json, application/merge-patch+json, application/strategic-merge-patch+json, application/apply-patch+yaml";
/// Namespaces that cannot be deleted.
const PROTECTED: &[&str] = &["default", "kube-system", "kube-public"];

pub(super) async fn get(app: &App, target: &Target, headers: &HeaderMap) -> Result<Response<Body>, ApiError> {
    let object = read(app, target).await?;
    if table::is_wanted(headers) {
        let metadata = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
        return Ok(respond::json(200, &table::table(&target.kind, &[object], &metadata, Timestamp::now())));
    }
    Ok(respond::json(200, &requested_form(target, object)))
}

/// What a client sees of an object: the Scale object if it asks for that, or else all of it.
fn requested_form(target: &Target, object: Value) -> Value {
    if target.part == Part::Scale { scale::of(&object) } else { object }
}

async fn read(app: &App, target: &Target) -> Result<Value, ApiError> {
    store::get(&app.etcd, &target.kind, target.namespace.as_deref(), target.name.as_deref().unwrap_or_default()).await
}

/// Responds with the whole list, whatever its `limit`. Kubernetes allows that, and its clients expect it.
pub(super) async fn list(
    app: &App,
    target: &Target,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Response<Body>, ApiError> {
    let filter = Filter::parse(query)?;
    let mut list = store::list(&app.etcd, &target.kind, target.namespace.as_deref()).await?;
    list.items.retain(|o| filter.matches(o));
    let metadata = json!({"resourceVersion": list.revision.to_string()});
    if table::is_wanted(headers) {
        return Ok(respond::json(200, &table::table(&target.kind, &list.items, &metadata, Timestamp::now())));
    }
    if !target.kind.custom {
        // The list's own kind already says what its items are.
        for item in list.items.iter_mut().filter_map(Value::as_object_mut) {
            item.remove("kind");
            item.remove("apiVersion");
        }
    }
    Ok(respond::json(
        200,
        &json!({
            "kind": format!("{}List", target.kind.name), "apiVersion": target.kind.api_version(),
            "metadata": metadata, "items": list.items,
        }),
    ))
}

/// Fills in kind, name and namespace of an object from the path of the request, and refuses an object that contradicts
/// it.
fn identify(target: &Target, object: &mut Value) -> Result<(), ApiError> {
    let kind = &target.kind;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    if !object.is_object() {
        return Err(ApiError::bad_request(format!(
            "the object provided is unrecognized (must be of type {})",
            kind.name
        )));
    }
    for (field, wanted) in [("apiVersion", kind.api_version()), ("kind", kind.name.clone())] {
        let given = text(&object[field]);
        if !given.is_empty() && given != wanted {
            return Err(ApiError::bad_request(format!(
                "the {field} of the object ({given}) does not match the {field} on the URL ({wanted})"
            )));
        }
        object[field] = json!(wanted);
    }
    validate::maps(kind, object)?;
    if object["metadata"].is_null() {
        object["metadata"] = json!({});
    }
    for (field, wanted) in [("name", &target.name), ("namespace", &target.namespace)] {
        let given = text(&object["metadata"][field]);
        match wanted {
            Some(wanted) if given.is_empty() => object["metadata"][field] = json!(wanted),
            Some(wanted) if given != *wanted => {
                return Err(ApiError::bad_request(format!(
                    "the {field} of the object ({given}) does not match the {field} on the URL ({wanted})"
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Refuses a new object whose namespace is missing or being deleted.
async fn admit(app: &App, target: &Target, object: &Value) -> Result<(), ApiError> {
    let kind = &target.kind;
    let Some(namespace) = target.namespace.as_deref().filter(|_| kind.namespaced) else { return Ok(()) };
    let found = store::get(&app.etcd, &kinds::core("namespaces")?, None, namespace).await?;
    if deletion::is_marked(&found) {
        let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
        return Err(ApiError::forbidden(kind, object_fields::name(object), &why));
    }
    Ok(())
}

async fn store_new(app: &App, target: &Target, query: &Query, mut object: Value) -> Result<Value, ApiError> {
    let kind = &target.kind;
    if object_fields::name(&object).is_empty()
        && let Some(prefix) = object["metadata"]["generateName"].as_str().filter(|p| !p.is_empty())
    {
        // The prefix is followed by five characters of a random UUID from the kernel.
        let name = format!("{prefix}{}", prepare::new_uid().chars().take(5).collect::<String>());
        object["metadata"]["name"] = json!(name);
    }
    prepare::create(kind, &mut object, &object_fields::now_text());
    admit(app, target, &object).await?;
    validate::name(kind, object_fields::name(&object))?;
    if query.is_dry_run() {
        let existing = store::get(&app.etcd, kind, target.namespace.as_deref(), object_fields::name(&object)).await;
        return match existing {
            Ok(_) => Err(ApiError::already_exists(kind, object_fields::name(&object))),
            Err(error) if error.code == 404 => Ok(object),
            Err(error) => Err(error),
        };
    }
    store::create(&app.etcd, kind, object).await
}

/// Stores the next state of `old`; `None` if there was a concurrent write. With `applied`, the managers of its
/// fields have been recorded already.
async fn store_next(
    app: &App,
    target: &Target,
    query: &Query,
    old: &Value,
    mut new: Value,
    applied: bool,
) -> Result<Option<Value>, ApiError> {
    let (kind, name) = (&target.kind, object_fields::name(old));
    let version = &old["metadata"]["resourceVersion"];
    if new["metadata"]["resourceVersion"].as_str().is_some_and(|given| !given.is_empty() && version != given) {
        return Err(ApiError::modified(kind, name));
    }
    prepare::update(kind, old, &mut new, target.part == Part::Status);
    new["metadata"]["resourceVersion"] = version.clone();
    if !applied {
        server_side_apply::note_update(Schema::new(kind.custom), old, &mut new);
    }
    if query.is_dry_run() || new == *old {
        return Ok(Some(new));
    }
    let at = store::revision(old).unwrap_or_default();
    if deletion::is_marked(&new) && !deletion::has_finalizers(&new) {
        return Ok(store::delete(&app.etcd, kind, &new, at).await?.map(|revision| store::with_revision(new, revision)));
    }
    store::replace(&app.etcd, kind, new, at).await
}

pub(super) async fn create(
    app: &App,
    target: &Target,
    parts: &Parts,
    query: &Query,
    body: Incoming,
) -> Result<Response<Body>, ApiError> {
    let kind = &target.kind;
    if kind.namespaced && target.namespace.is_none() {
        return Err(ApiError::method_not_allowed());
    }
    let sent = request::read(body).await?;
    let mut object = request::object(parts, &sent)?;
    identify(target, &mut object)?;
    Ok(respond::json(201, &store_new(app, target, query, object).await?))
}

pub(super) async fn replace(
    app: &App,
    target: &Target,
    parts: &Parts,
    query: &Query,
    body: Incoming,
) -> Result<Response<Body>, ApiError> {
    let sent = request::read(body).await?;
    let mut object = request::object(parts, &sent)?;
    if target.part != Part::Scale {
        identify(target, &mut object)?;
    }
    for _ in 0..ATTEMPTS {
        let old = read(app, target).await?;
        let mut new = object.clone();
        if target.part == Part::Scale {
            new = scale::apply(&old, &object);
            identify(target, &mut new)?;
        }
        if let Some(new) = store_next(app, target, query, &old, new, false).await? {
            return Ok(respond::json(200, &requested_form(target, new)));
        }
    }
    Err(ApiError::modified(&target.kind, target.name.as_deref().unwrap_or_default()))
}

pub(super) async fn patch(
    app: &App,
    target: &Target,
    parts: &Parts,
    query: &Query,
    body: Incoming,
) -> Result<Response<Body>, ApiError> {
    let content_type = request::content_type(parts);
    let sent = request::read(body).await?;
    if content_type == "application/apply-patch+yaml" {
        return apply_patch(app, target, query, request::yaml(&sent)?).await;
    }
    let patch = request::json(&sent)?;
    for _ in 0..ATTEMPTS {
        let old = read(app, target).await?;
        let mut new = requested_form(target, old.clone());
        match content_type {
            "application/merge-patch+json" => patches::merge_patch(&mut new, &patch),
            "application/json-patch+json" => patches::json_patch(&mut new, &patch)?,
            "application/strategic-merge-patch+json" if !target.kind.custom => {
                patches::strategic_patch(Schema::new(false), &mut new, &patch);
            }
            _ => return Err(request::unsupported(PATCH_TYPES)),
        }
        if target.part == Part::Scale {
            new = scale::apply(&old, &new);
        }
        identify(target, &mut new)?;
        if let Some(new) = store_next(app, target, query, &old, new, false).await? {
            return Ok(respond::json(200, &requested_form(target, new)));
        }
    }
    Err(ApiError::modified(&target.kind, target.name.as_deref().unwrap_or_default()))
}

/// Server-side apply, which creates an object that does not exist.
async fn apply_patch(app: &App, target: &Target, query: &Query, mut config: Value) -> Result<Response<Body>, ApiError> {
    let kind = &target.kind;
    identify(target, &mut config)?;
    // One apply changes either the object or its status, never both.
    if let Some(map) = config.as_object_mut() {
        if target.part == Part::Status {
            map.retain(|field, _| matches!(field.as_str(), "apiVersion" | "kind" | "metadata" | "status"));
        } else if kind.has_status {
            map.remove("status");
        }
    }
    if target.part == Part::Scale {
        return Err(request::unsupported("application/json-patch+json, application/merge-patch+json"));
    }
    let manager = Manager {
        name: query.get("fieldManager").unwrap_or_default().to_owned(),
        subresource: if target.part == Part::Status { "status" } else { "" }.to_owned(),
    };
    for _ in 0..ATTEMPTS {
        let old = match read(app, target).await {
            Ok(old) => old,
            Err(error) if error.code == 404 && target.part == Part::Whole => Value::Null,
            Err(error) => return Err(error),
        };
        let new = server_side_apply::apply(Schema::new(kind.custom), &old, &config, &manager);
        if old.is_null() {
            match store_new(app, target, query, new).await {
                // Another client has created it meanwhile.
                Err(error) if error.reason == "AlreadyExists" => continue,
                stored => return Ok(respond::json(201, &stored?)),
            }
        }
        if let Some(new) = store_next(app, target, query, &old, new, true).await? {
            return Ok(respond::json(200, &new));
        }
    }
    Err(ApiError::modified(kind, target.name.as_deref().unwrap_or_default()))
}

pub(super) async fn delete(
    app: &App,
    target: &Target,
    query: &Query,
    body: Incoming,
) -> Result<Response<Body>, ApiError> {
    let sent = request::read(body).await?;
    let options = if sent.bytes.is_empty() { Value::Null } else { request::json(&sent)? };
    let dry_run = query.is_dry_run() || options["dryRun"][0] == "All";
    if target.name.is_none() {
        return delete_all(app, target, query, dry_run).await;
    }
    for _ in 0..ATTEMPTS {
        let object = read(app, target).await?;
        for (field, wanted) in options["preconditions"].as_object().into_iter().flatten() {
            if object["metadata"][field] != *wanted && !wanted.is_null() {
                let why = format!(
                    "Precondition failed: {field} in precondition: {wanted}, in object meta: {}",
                    object["metadata"][field]
                );
                return Err(ApiError::conflict(&target.kind, object_fields::name(&object), &why.replace('"', "")));
            }
        }
        if let Some(deleted) = delete_one(app, &target.kind, object, dry_run).await? {
            return Ok(respond::json(200, &deleted));
        }
    }
    Err(ApiError::modified(&target.kind, target.name.as_deref().unwrap_or_default()))
}

/// Deletes one object and returns the response; `None` if it has changed since it was read.
async fn delete_one(app: &App, kind: &Kind, object: Value, dry_run: bool) -> Result<Option<Value>, ApiError> {
    let name = object_fields::name(&object);
    if kind.name == "Namespace" && !kind.custom && PROTECTED.contains(&name) {
        return Err(ApiError::forbidden(kind, name, "this namespace may not be deleted"));
    }
    let deleted = if dry_run {
        Some(Deleted::Gone(object))
    } else {
        deletion::delete(&app.etcd, kind, object, &object_fields::now_text()).await?
    };
    Ok(deleted.map(|deleted| match deleted {
        Deleted::Marked(object) => object,
        Deleted::Gone(object) => {
            let mut details =
                json!({"name": object_fields::name(&object), "kind": kind.plural, "uid": object["metadata"]["uid"]});
            if !kind.group.is_empty() {
                details["group"] = json!(kind.group);
            }
            json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details})
        }
    }))
}

async fn delete_all(app: &App, target: &Target, query: &Query, dry_run: bool) -> Result<Response<Body>, ApiError> {
    let filter = Filter::parse(query)?;
    if target.kind.namespaced && target.namespace.is_none() {
        return Err(ApiError::method_not_allowed());
    }
    let list = store::list(&app.etcd, &target.kind, target.namespace.as_deref()).await?;
    for object in list.items.into_iter().filter(|o| filter.matches(o)) {
        delete_one(app, &target.kind, object, dry_run).await?;
    }
    Ok(respond::json(200, &json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"})))
}
