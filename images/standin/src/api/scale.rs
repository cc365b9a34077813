//! The `scale` subresource: an object's desired number of replicas.

use serde_json::{Value, json};

use crate::objects::kinds::Kind;

/// Whether a kind has replicas to be scaled.
pub(crate) fn has_scale(kind: &Kind) -> bool {
    !kind.custom && matches!(kind.name.as_str(), "Deployment" | "ReplicaSet" | "StatefulSet" | "ReplicationController")
}

/// The Scale object of `object`.
pub(super) fn of(object: &Value) -> Value {
    let fields = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];
    let metadata: serde_json::Map<String, Value> =
        fields.iter().map(|field| ((*field).to_owned(), object["metadata"][field].clone())).collect();
    let labels = object["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
    let selector: Vec<String> = labels.map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default())).collect();
    json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": {"replicas": object["spec"]["replicas"].as_u64().unwrap_or_default()},
        "status": {"replicas": object["status"]["replicas"].as_u64().unwrap_or_default(), "selector": selector.join(",")},
    })
}

/// `object` with the replicas, and the version, of a Scale object.
pub(super) fn apply(object: &Value, scale: &Value) -> Value {
    let mut next = object.clone();
    next["spec"]["replicas"] = scale["spec"]["replicas"].clone();
    next["metadata"]["resourceVersion"] = scale["metadata"]["resourceVersion"].clone();
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scale_shows_and_changes_only_the_replicas() {
        let app = json!({
            "metadata": {"name": "a", "resourceVersion": "7", "labels": {"x": "y"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}, "paused": true},
        });
        let mut scale = of(&app);
        assert_eq!((&scale["spec"]["replicas"], &scale["status"]["selector"]), (&json!(3), &json!("a=b")));
        scale["spec"]["replicas"] = json!(5);
        let next = apply(&app, &scale);
        assert_eq!((&next["spec"]["replicas"], &next["spec"]["paused"]), (&json!(5), &json!(true)));
    }
}
