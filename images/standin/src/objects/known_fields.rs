//! Rejects misspelt fields in an applied configuration, as an API server does. Only parts that rarely get new fields
//! are checked; all others are stored as they are. The lists are those of client-go (`applyconfigurations`) in December
//! 2026.

use serde_json::Value;

use crate::objects::error::ApiError;
use crate::objects::kinds::Kind;
use crate::objects::prepare::pod_spec;
use crate::objects::validate::schema_mismatch;

const METADATA: &str = "annotations creationTimestamp deletionGracePeriodSeconds deletionTimestamp finalizers generateName \
     generation labels managedFields name namespace ownerReferences resourceVersion selfLink uid";
const CONTAINER: &str = "args command env envFrom hostCgroupNamespace image imagePullPolicy lifecycle livenessProbe name ports \
     readinessProbe resizePolicy resources restartPolicy restartPolicyRules securityContext startupProbe stdin stdinOnce \
     terminationMessagePath terminationMessagePolicy tty volumeDevices volumeMounts workingDir";

/// The fields that `spec` of a kind can have.
fn spec_fields(kind: &Kind) -> Option<&'static str> {
    match (kind.group.as_str(), kind.name.as_str()) {
        ("apps", "Deployment") => Some(
            "minReadySeconds paused progressDeadlineSeconds replicas revisionHistoryLimit selector strategy template",
        ),
        ("apps", "DaemonSet") => Some("minReadySeconds revisionHistoryLimit selector template updateStrategy"),
        _ => None,
    }
}

/// Rejects an object with an unknown field in one of the checked parts.
pub(crate) fn check(kind: &Kind, object: &Value) -> Result<(), ApiError> {
    if kind.custom {
        return Ok(());
    }
    let mut parts = vec![(".metadata".to_owned(), &object["metadata"], METADATA)];
    parts.extend(spec_fields(kind).map(|fields| (".spec".to_owned(), &object["spec"], fields)));
    if let Some(spec) = pod_spec(kind) {
        let path = spec.replace('/', ".");
        // The pod template's metadata. For a Pod, this is the object's own.
        let metadata = format!("{}/metadata", spec.trim_end_matches("/spec"));
        parts.extend(object.pointer(&metadata).map(|part| (metadata.replace('/', "."), part, METADATA)));
        for list in ["containers", "initContainers"] {
            let containers = object.pointer(spec).and_then(|spec| spec[list].as_array());
            let containers = containers.into_iter().flatten();
            parts.extend(containers.map(|one| (format!("{path}.{list}[name={}]", one["name"]), one, CONTAINER)));
        }
    }
    for (path, part, fields) in parts {
        let mut names = part.as_object().into_iter().flat_map(|part| part.keys());
        if let Some(name) = names.find(|name| !fields.split(' ').any(|field| field == name.as_str())) {
            return Err(schema_mismatch(kind, object, &format!("{path}.{name}: field not declared in schema")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::kinds::of_plural;
    use serde_json::json;

    #[test]
    fn a_misspelt_field_is_refused_by_its_path() {
        let deployments = of_plural("apps", "deployments").unwrap();
        let refused = |path: &str, field: &str| {
            let mut app = json!({
                "metadata": {"name": "a", "namespace": "n", "labels": {"any": "b"}},
                "spec": {"replicas": 1, "template": {
                    "metadata": {"labels": {}}, "spec": {"anything": 1, "containers": [{"name": "web", "image": "i"}]},
                }},
            });
            app.pointer_mut(path).unwrap()[field] = json!(3);
            check(&deployments, &app).err().map(|error| error.to_string()).unwrap_or_default()
        };
        let begins = "failed to create typed patch object (n/a; apps/v1, Kind=Deployment): ";
        for (path, field, shown) in [
            ("/spec", "replica", ".spec.replica"),
            ("/metadata", "lables", ".metadata.lables"),
            ("/spec/template/metadata", "label", ".spec.template.metadata.label"),
            ("/spec/template/spec/containers/0", "comand", ".spec.template.spec.containers[name=\"web\"].comand"),
        ] {
            assert_eq!(refused(path, field), format!("{begins}{shown}: field not declared in schema"));
        }
        assert_eq!(refused("/spec/template/spec/containers/0", "command"), "");
        let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "web", "stdin": true}]}});
        assert!(check(&of_plural("", "pods").unwrap(), &pod).is_ok());
    }
}
