//! Fills in what an API server adds to an object before it stores it: identity, the server's own fields, common
//! defaults and the first status. No controller here updates a status, so it stays until a client writes it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use crate::objects::kinds::Kind;

/// Defaults of built-in kinds: kind, path, value.
const DEFAULTS: &[(&str, &str, &str)] = &[
    ("Deployment", "spec.replicas", "1"),
    ("Deployment", "spec.strategy.type", "\"RollingUpdate\""),
    ("Deployment", "spec.revisionHistoryLimit", "10"),
    ("Deployment", "spec.progressDeadlineSeconds", "600"),
    ("ReplicaSet", "spec.replicas", "1"),
    ("StatefulSet", "spec.replicas", "1"),
    ("StatefulSet", "spec.podManagementPolicy", "\"OrderedReady\""),
    ("StatefulSet", "spec.updateStrategy.type", "\"RollingUpdate\""),
    ("StatefulSet", "spec.revisionHistoryLimit", "10"),
    ("DaemonSet", "spec.updateStrategy.type", "\"RollingUpdate\""),
    ("DaemonSet", "spec.revisionHistoryLimit", "10"),
    ("Job", "spec.backoffLimit", "6"),
    ("Job", "spec.completions", "1"),
    ("Job", "spec.parallelism", "1"),
    ("Job", "spec.suspend", "false"),
    ("CronJob", "spec.concurrencyPolicy", "\"Allow\""),
    ("CronJob", "spec.suspend", "false"),
    ("Service", "spec.type", "\"ClusterIP\""),
    ("Service", "spec.sessionAffinity", "\"None\""),
    ("Secret", "type", "\"Opaque\""),
    ("PersistentVolumeClaim", "spec.volumeMode", "\"Filesystem\""),
    ("PersistentVolume", "spec.persistentVolumeReclaimPolicy", "\"Retain\""),
    ("StorageClass", "reclaimPolicy", "\"Delete\""),
    ("StorageClass", "volumeBindingMode", "\"Immediate\""),
    ("CustomResourceDefinition", "spec.conversion.strategy", "\"None\""),
];

const POD_DEFAULTS: &[(&str, &str)] = &[
    ("dnsPolicy", "\"ClusterFirst\""),
    ("restartPolicy", "\"Always\""),
    ("schedulerName", "\"default-scheduler\""),
    ("terminationGracePeriodSeconds", "30"),
];

/// JSON pointer to the pod specification in the objects of a kind.
fn pod_spec(kind: &Kind) -> Option<&'static str> {
    match (kind.group.as_str(), kind.name.as_str()) {
        ("", "Pod") => Some("/spec"),
        ("", "ReplicationController")
        | ("apps", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet")
        | ("batch", "Job") => Some("/spec/template/spec"),
        ("batch", "CronJob") => Some("/spec/jobTemplate/spec/template/spec"),
        _ => None,
    }
}

fn set_default(object: &mut Value, path: &str, value: &str) {
    let mut at = object;
    for name in path.split('.') {
        if at.is_null() {
            *at = json!({});
        }
        let Some(map) = at.as_object_mut() else { return };
        at = map.entry(name).or_insert(Value::Null);
    }
    if at.is_null() {
        *at = serde_json::from_str(value).unwrap_or_default();
    }
}

/// Fills in what the client left out.
fn defaults(kind: &Kind, object: &mut Value) {
    if kind.custom {
        return;
    }
    for (_, path, value) in DEFAULTS.iter().filter(|(name, ..)| *name == kind.name) {
        set_default(object, path, value);
    }
    if let Some(spec) = pod_spec(kind).and_then(|path| object.pointer_mut(path)).filter(|spec| spec.is_object()) {
        for (name, value) in POD_DEFAULTS {
            set_default(spec, name, value);
        }
    }
    match kind.name.as_str() {
        "Pod" => {
            set_default(object, "spec.serviceAccountName", "\"default\"");
            set_default(object, "spec.enableServiceLinks", "true");
        }
        "Secret" => take_string_data(object),
        "Namespace" => {
            let name = object["metadata"]["name"].clone();
            object["metadata"]["labels"]["kubernetes.io/metadata.name"] = name;
            set_default(object, "spec.finalizers", "[\"kubernetes\"]");
        }
        "CustomResourceDefinition" => {
            let name = object["spec"]["names"]["kind"].as_str().unwrap_or_default().to_owned();
            set_default(object, "spec.names.singular", &json!(name.to_lowercase()).to_string());
            set_default(object, "spec.names.listKind", &json!(format!("{name}List")).to_string());
        }
        _ => {}
    }
}

/// Moves `stringData`, which clients can only write, into `data`.
fn take_string_data(secret: &mut Value) {
    let Some(Value::Object(texts)) = secret.as_object_mut().and_then(|s| s.remove("stringData")) else { return };
    for (key, text) in texts {
        secret["data"][key] = json!(STANDARD.encode(text.as_str().unwrap_or_default()));
    }
}

/// Whether a kind counts changes of its specification in `metadata.generation`.
fn has_generation(kind: &Kind) -> bool {
    kind.custom
        || matches!(kind.group.as_str(), "apps" | "batch" | "networking.k8s.io" | "policy" | "apiextensions.k8s.io")
        || kind.name == "ReplicationController"
}

/// The status of a new object.
fn first_status(kind: &Kind, object: &Value) -> Option<Value> {
    match (kind.custom, kind.name.as_str()) {
        (true, _) => None,
        (_, "Pod") => Some(json!({"phase": "Pending", "qosClass": qos_class(&object["spec"])})),
        (_, "Namespace") => Some(json!({"phase": "Active"})),
        (_, "PersistentVolumeClaim" | "PersistentVolume") => Some(json!({"phase": "Pending"})),
        (_, "Service" | "Ingress") => Some(json!({"loadBalancer": {}})),
        (_, "DaemonSet") => Some(json!({
            "currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0,
        })),
        (_, "ReplicaSet" | "StatefulSet" | "ReplicationController") => Some(json!({"replicas": 0})),
        (_, "CustomResourceDefinition") => {
            let stored = object["spec"]["versions"].as_array().into_iter().flatten().filter(|v| v["storage"] == true);
            let stored: Vec<&Value> = stored.map(|v| &v["name"]).collect();
            Some(json!({"acceptedNames": {"kind": "", "plural": ""}, "conditions": [], "storedVersions": stored}))
        }
        _ => Some(json!({})),
    }
}

fn qos_class(spec: &Value) -> &'static str {
    let containers = spec["containers"].as_array().map(Vec::as_slice).unwrap_or_default();
    let sum = |of: &str| {
        let set = |c: &Value| {
            c["resources"][of].as_object().is_some_and(|m| m.contains_key("cpu") && m.contains_key("memory"))
        };
        containers.iter().all(set)
    };
    let same =
        |c: &Value| c["resources"]["requests"].is_null() || c["resources"]["requests"] == c["resources"]["limits"];
    if containers.iter().all(|c| c["resources"].as_object().is_none_or(Map::is_empty)) {
        "BestEffort"
    } else if sum("limits") && containers.iter().all(same) {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// A random (version 4) UUID, generated by the kernel.
pub(crate) fn new_uid() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/uuid").map(|u| u.trim().to_owned()).unwrap_or_default()
}

/// Completes a new object that a client has sent.
pub(crate) fn create(kind: &Kind, object: &mut Value, now: &str) {
    defaults(kind, object);
    if let Some(metadata) = object["metadata"].as_object_mut() {
        for field in ["resourceVersion", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"] {
            metadata.remove(field);
        }
        metadata.insert("uid".to_owned(), json!(new_uid()));
        metadata.insert("creationTimestamp".to_owned(), json!(now));
        if has_generation(kind) {
            metadata.insert("generation".to_owned(), json!(1));
        }
    }
    // A kubelet registers its node with the status it has.
    if kind.has_status && kind.name != "Node" {
        let status = first_status(kind, object);
        set_or_remove(object, "status", status);
    }
}

fn set_or_remove(object: &mut Value, field: &str, value: Option<Value>) {
    let Some(map) = object.as_object_mut() else { return };
    match value {
        Some(value) => drop(map.insert(field.to_owned(), value)),
        None => drop(map.remove(field)),
    }
}

/// Completes `new`, which a client has sent to replace `old`. With `status`, the client changes only the status.
pub(crate) fn update(kind: &Kind, old: &Value, new: &mut Value, status: bool) {
    if status {
        // A write to the status changes nothing else, except for a node's labels and annotations.
        let mut next = old.clone();
        set_or_remove(&mut next, "status", new.get("status").cloned());
        if kind.name == "Node" {
            for field in ["labels", "annotations"] {
                set_or_remove(&mut next["metadata"], field, new["metadata"].get(field).cloned());
            }
        }
        set_or_remove(&mut next["metadata"], "managedFields", new["metadata"].get("managedFields").cloned());
        *new = next;
        return;
    }
    defaults(kind, new);
    for field in
        ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation", "selfLink"]
    {
        set_or_remove(&mut new["metadata"], field, old["metadata"].get(field).cloned());
    }
    if kind.has_status {
        set_or_remove(new, "status", old.get("status").cloned());
    }
    let unchanged = |field: &str| old.get(field) == new.get(field);
    let same = if kind.custom {
        let fields = |o: &Value| o.as_object().map(|m| m.keys().cloned().collect::<Vec<_>>()).unwrap_or_default();
        fields(old).iter().chain(&fields(new)).filter(|f| *f != "metadata" && *f != "status").all(|f| unchanged(f))
    } else {
        unchanged("spec")
    };
    if let (Some(generation), false) = (old["metadata"]["generation"].as_i64(), same) {
        new["metadata"]["generation"] = json!(generation + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::kinds::of_plural;

    #[test]
    fn a_new_deployment_has_what_an_api_server_gives_it() {
        let kind = of_plural("apps", "deployments").unwrap();
        let mut app = json!({"metadata": {"name": "a", "uid": "mine"}, "spec": {"template": {"spec": {}}}, "status": {"replicas": 9}});
        create(&kind, &mut app, "now");
        assert_eq!(
            (&app["spec"]["replicas"], &app["status"], &app["metadata"]["generation"]),
            (&json!(1), &json!({}), &json!(1))
        );
        assert_eq!(app["spec"]["template"]["spec"]["restartPolicy"], "Always");
        assert_ne!(app["metadata"]["uid"], "mine");

        let mut next = app.clone();
        next["spec"]["replicas"] = json!(2);
        next["status"] = json!({"replicas": 2});
        update(&kind, &app, &mut next, false);
        assert_eq!((&next["metadata"]["generation"], &next["status"]), (&json!(2), &json!({})));

        let mut status = json!({"metadata": {}, "status": {"replicas": 2}});
        update(&kind, &next, &mut status, true);
        assert_eq!((&status["spec"]["replicas"], &status["status"]["replicas"]), (&json!(2), &json!(2)));
    }

    #[test]
    fn string_data_of_a_secret_becomes_its_data() {
        let kind = of_plural("", "secrets").unwrap();
        let mut secret = json!({"metadata": {"name": "s"}, "stringData": {"a": "b"}});
        create(&kind, &mut secret, "now");
        assert_eq!((&secret["data"]["a"], &secret["type"]), (&json!("Yg=="), &json!("Opaque")));
        assert!(secret.get("stringData").is_none());
    }
}
