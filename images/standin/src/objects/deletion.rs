//! Deletes objects at once, or marks them for deletion if they have finalizers, for the responsible controllers to act
//! on.

use serde_json::{Value, json};

use crate::etcd::client::EtcdClient;
use crate::objects::error::ApiError;
use crate::objects::kinds::Kind;
use crate::objects::store;

#[derive(Debug)]
pub(crate) enum Deleted {
    Gone(Value),
    /// It stays until its finalizers are gone.
    Marked(Value),
}

/// Whether finalizers keep the object from being removed.
pub(crate) fn has_finalizers(object: &Value) -> bool {
    let any = |list: &Value| list.as_array().is_some_and(|l| !l.is_empty());
    // Namespaces have finalizers in their specification, too.
    any(&object["metadata"]["finalizers"]) || (object["kind"] == "Namespace" && any(&object["spec"]["finalizers"]))
}

/// Whether the object is marked for deletion.
pub(crate) fn is_marked(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Deletes `object`; `None` if it has changed since it was read.
pub(crate) async fn delete(
    etcd: &EtcdClient,
    kind: &Kind,
    mut object: Value,
    now: &str,
) -> Result<Option<Deleted>, ApiError> {
    let at = store::revision(&object).unwrap_or_default();
    if !has_finalizers(&object) {
        let gone = store::delete(etcd, kind, &object, at).await?;
        return Ok(gone.map(|revision| Deleted::Gone(store::with_revision(object, revision))));
    }
    if is_marked(&object) {
        return Ok(Some(Deleted::Marked(object)));
    }
    object["metadata"]["deletionTimestamp"] = json!(now);
    object["metadata"]["deletionGracePeriodSeconds"] = json!(0);
    if kind.name == "Namespace" {
        object["status"]["phase"] = json!("Terminating");
    }
    Ok(store::replace(etcd, kind, object, at).await?.map(Deleted::Marked))
}
