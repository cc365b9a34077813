//! Finds the pods that objects own, directly or through others, such as a StatefulSet or another custom resource.

use std::collections::{BTreeMap, BTreeSet};

use guest::cluster::{ClusterApi, ClusterError, ObjectQuery, ResourceKind};
use serde_json::Value;

use crate::cluster::pods::{items, text};

/// The longest chain of owners that is followed.
const DEPTH_MAX: usize = 8;

/// The pods of each of `owners`, which `query` has found. Pods that are meant to end, as those of Jobs, are left out.
pub(super) async fn pods_of(
    api: &ClusterApi,
    query: &ObjectQuery,
    owners: &[&Value],
) -> Result<Vec<Vec<Value>>, ClusterError> {
    let list = async |kind: ResourceKind| {
        // An owner without a namespace can have objects in all of them.
        let kind = ResourceKind { namespaced: kind.namespaced && query.kind.namespaced, ..kind };
        let all = ObjectQuery { kind, namespace: query.namespace.clone(), name: None, fields: None, selector: None };
        api.list_objects(&all).await.map(BTreeMap::into_values)
    };
    let pods = list(ResourceKind::core("Pod", "pods", true)).await?;
    let pods: Vec<Value> = pods.filter(|pod| pod["spec"]["restartPolicy"] == "Always").collect();

    let mut by_uid = BTreeMap::new();
    let mut listed = BTreeSet::new();
    for _ in 0..DEPTH_MAX {
        let references = pods.iter().flat_map(|pod| references_above(pod, &by_uid));
        let unknown = references.filter(|reference| owners.iter().all(|owner| !is_to(reference, owner)));
        let kinds = unknown.map(|to| (text(&to["apiVersion"]).to_owned(), text(&to["kind"]).to_owned()));
        let kinds: Vec<_> = kinds.filter(|kind| listed.insert(kind.clone())).collect();
        for (version, kind) in kinds {
            let objects = match api.kind_of(&version, &kind).await {
                Ok(kind) => list(kind).await?,
                // A reference outlives the version or the definition that it names.
                Err(ClusterError::UnknownKind { .. }) => continue,
                Err(error) => return Err(error),
            };
            by_uid.extend(objects.map(|object| (text(&object["metadata"]["uid"]).to_owned(), object)));
        }
    }

    let owned_by = |owner: &&Value| {
        let is_own = |pod: &&Value| references_above(pod, &by_uid).iter().any(|reference| is_to(reference, owner));
        pods.iter().filter(is_own).cloned().collect()
    };
    Ok(owners.iter().map(owned_by).collect())
}

fn is_to(reference: &Value, object: &Value) -> bool {
    reference["uid"] == object["metadata"]["uid"]
}

/// The references to the owners of an object, and to their owners, as far as those are in `by_uid`. Each uid appears once.
fn references_above<'a>(object: &'a Value, by_uid: &'a BTreeMap<String, Value>) -> Vec<&'a Value> {
    let mut found = BTreeMap::new();
    let mut unvisited = vec![object];
    while let Some(object) = unvisited.pop() {
        for reference in items(&object["metadata"]["ownerReferences"]) {
            let uid = text(&reference["uid"]);
            if found.insert(uid, reference).is_none() {
                unvisited.extend(by_uid.get(uid));
            }
        }
    }
    found.into_values().collect()
}
