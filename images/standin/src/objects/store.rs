//! Objects in etcd, as JSON below `/registry/`, where a real API server keeps them. `metadata.resourceVersion` is not
//! stored: it is the key's revision. A write names the revision that it replaces, so that no update is lost.

use std::time::Duration;

use serde_json::{Value, json};

use crate::etcd::client::{EtcdClient, EtcdError, Expect, KeyValue, Range};
use crate::http_client::NetError;
use crate::objects::error::ApiError;
use crate::objects::kinds::Kind;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The most objects that are read from etcd in one request.
const MAX_KEYS: u32 = 500;
/// Largest list in bytes, as a guest has little memory.
const MAX_LIST_BYTES: usize = 64 << 20;

/// The object of a stored key, with its resource version.
pub(crate) fn object(kv: &KeyValue) -> Result<Value, EtcdError> {
    let mut object: Value = serde_json::from_slice(&kv.value).map_err(|e| EtcdError::Answer(e.to_string()))?;
    object["metadata"]["resourceVersion"] = json!(kv.mod_revision.to_string());
    Ok(object)
}

/// An object as it is stored.
pub(crate) fn stored(object: &Value) -> Vec<u8> {
    let mut object = object.clone();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
    }
    object.to_string().into_bytes()
}

pub(crate) fn with_revision(mut object: Value, revision: i64) -> Value {
    object["metadata"]["resourceVersion"] = json!(revision.to_string());
    object
}

/// The revision an object was read at.
pub(crate) fn revision(object: &Value) -> Option<i64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn key(kind: &Kind, namespace: Option<&str>, name: &str) -> String {
    kind.prefix(namespace) + name
}

fn key_of(kind: &Kind, object: &Value) -> String {
    let text = |field: &str| object["metadata"][field].as_str();
    key(kind, text("namespace"), text("name").unwrap_or_default())
}

pub(crate) async fn get(
    etcd: &EtcdClient,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
) -> Result<Value, ApiError> {
    let kv = etcd.get(&key(kind, namespace, name), CALL_TIMEOUT).await?;
    Ok(object(&kv.ok_or_else(|| ApiError::not_found(kind, name))?)?)
}

/// Stores a new object.
pub(crate) async fn create(etcd: &EtcdClient, kind: &Kind, object: Value) -> Result<Value, ApiError> {
    match etcd.put_if(&key_of(kind, &object), &stored(&object), Expect::Absent, CALL_TIMEOUT).await? {
        Some(revision) => Ok(with_revision(object, revision)),
        None => Err(ApiError::already_exists(kind, object["metadata"]["name"].as_str().unwrap_or_default())),
    }
}

/// Replaces an object whose revision is `at`; `None` if it has another one by now.
pub(crate) async fn replace(etcd: &EtcdClient, kind: &Kind, object: Value, at: i64) -> Result<Option<Value>, ApiError> {
    let written = etcd.put_if(&key_of(kind, &object), &stored(&object), Expect::Revision(at), CALL_TIMEOUT).await?;
    Ok(written.map(|revision| with_revision(object, revision)))
}

/// Deletes an object whose revision is `at`; `None` if it has another one by now.
pub(crate) async fn delete(etcd: &EtcdClient, kind: &Kind, object: &Value, at: i64) -> Result<Option<i64>, ApiError> {
    Ok(etcd.delete_if(&key_of(kind, object), Expect::Revision(at), CALL_TIMEOUT).await?)
}

/// Objects of one revision.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) items: Vec<Value>,
    pub(crate) revision: i64,
}

/// The objects of a kind, of one namespace or of all.
pub(crate) async fn list(etcd: &EtcdClient, kind: &Kind, namespace: Option<&str>) -> Result<List, ApiError> {
    let prefix = kind.prefix(namespace);
    let (mut start, mut revision) = (prefix.clone(), 0);
    let (mut items, mut bytes, mut limit) = (Vec::new(), 0, MAX_KEYS);
    loop {
        let found = match etcd.range(&Range { start: &start, prefix: &prefix, revision, limit }, CALL_TIMEOUT).await {
            Ok(found) => found,
            Err(EtcdError::Net(NetError::TooLarge)) if limit > 1 => {
                limit /= 2;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        bytes += found.kvs.iter().map(|kv| kv.value.len()).sum::<usize>();
        if bytes > MAX_LIST_BYTES {
            return Err(ApiError::new(500, "InternalError", "the list is too large for one response"));
        }
        if revision == 0 {
            revision = found.revision;
        }
        for kv in &found.kvs {
            items.push(object(kv)?);
        }
        let Some(last) = found.kvs.last().filter(|_| found.more) else {
            return Ok(List { items, revision });
        };
        start = format!("{}\0", last.key);
    }
}
