//! Refuses invalid objects of the most common kinds, as an API server does: values of the wrong type, missing required
//! fields, changes of immutable fields. This is not Kubernetes' whole schema.

use serde_json::Value;

use crate::objects::error::{ApiError, Cause};
use crate::objects::kinds::Kind;
use crate::objects::prepare::pod_spec;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Map,
    List,
    Text,
    Number,
    Bool,
    /// A map of strings.
    Texts,
}

impl Type {
    fn fits(self, value: &Value) -> bool {
        match self {
            _ if value.is_null() => true,
            Self::Map => value.is_object(),
            Self::List => value.is_array(),
            Self::Text => value.is_string(),
            Self::Number => value.is_i64() || value.is_u64(),
            Self::Bool => value.is_boolean(),
            Self::Texts => value.as_object().is_some_and(|m| m.values().all(|v| v.is_string() || v.is_null())),
        }
    }

    /// The type's name in messages of Go's JSON decoder.
    fn go_name(self) -> &'static str {
        match self {
            Self::Map => "struct",
            Self::List => "slice",
            Self::Text => "string",
            Self::Number => "int32",
            Self::Bool => "bool",
            Self::Texts => "map[string]string",
        }
    }

    /// The type's name in messages of server-side apply.
    fn schema_name(self) -> &'static str {
        match self {
            Self::Map | Self::Texts => "map",
            Self::List => "list",
            Self::Text => "string",
            Self::Number => "numeric (int or float)",
            Self::Bool => "boolean",
        }
    }
}

/// Fields of every kind.
const ALL: &[(&str, Type)] = &[
    ("metadata", Type::Map),
    ("metadata.name", Type::Text),
    ("metadata.labels", Type::Texts),
    ("metadata.annotations", Type::Texts),
];

/// Fields of a pod specification.
const POD: &[(&str, Type)] = &[
    ("containers", Type::List),
    ("containers.*", Type::Map),
    ("containers.*.name", Type::Text),
    ("containers.*.image", Type::Text),
    ("containers.*.command", Type::List),
    ("containers.*.args", Type::List),
    ("containers.*.env", Type::List),
    ("containers.*.env.*.value", Type::Text),
    ("containers.*.ports", Type::List),
    ("containers.*.ports.*.containerPort", Type::Number),
    ("initContainers", Type::List),
    ("volumes", Type::List),
    ("nodeSelector", Type::Texts),
    ("hostNetwork", Type::Bool),
];

/// Fields of one kind.
fn fields(kind: &Kind) -> &'static [(&'static str, Type)] {
    use Type::{Bool, List, Map, Number, Text, Texts};
    match (kind.group.as_str(), kind.name.as_str()) {
        ("", "ConfigMap") => &[("data", Texts), ("binaryData", Texts), ("immutable", Bool)],
        ("", "Secret") => &[("data", Texts), ("stringData", Texts), ("type", Text), ("immutable", Bool)],
        ("", "Service") => &[
            ("spec", Map),
            ("spec.ports", List),
            ("spec.ports.*.port", Number),
            ("spec.selector", Texts),
            ("spec.type", Text),
        ],
        ("apps" | "batch", _) | ("", "ReplicationController") => &[
            ("spec", Map),
            ("spec.replicas", Number),
            ("spec.selector", Map),
            ("spec.template", Map),
            ("spec.template.metadata.labels", Texts),
            ("spec.template.spec", Map),
            ("spec.completions", Number),
            ("spec.parallelism", Number),
            ("spec.backoffLimit", Number),
            ("spec.schedule", Text),
            ("spec.suspend", Bool),
        ],
        ("rbac.authorization.k8s.io", _) => &[("rules", List), ("subjects", List), ("roleRef", Map)],
        ("storage.k8s.io", "StorageClass") => &[("provisioner", Text), ("parameters", Texts)],
        _ if kind.custom => &[],
        _ => &[("spec", Map)],
    }
}

/// A field whose value has the wrong type for its kind.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WrongType {
    path: String,
    expected: Type,
    found: &'static str,
}

impl WrongType {
    /// The error for a complete object (POST, PUT and patches other than apply).
    pub(crate) fn undecodable(&self, kind: &Kind) -> ApiError {
        ApiError::bad_request(format!(
            "{name} in version {:?} cannot be handled as a {name}: json: cannot unmarshal {} into Go struct field {name}.{} of type {}",
            kind.version,
            self.found,
            self.path.replace(".*", ""),
            self.expected.go_name(),
            name = kind.name,
        ))
    }

    /// The error for an applied configuration.
    pub(crate) fn untyped(&self, kind: &Kind, object: &Value) -> ApiError {
        schema_mismatch(
            kind,
            object,
            &format!(".{}: expected {}, got {}", self.path, self.expected.schema_name(), self.found),
        )
    }
}

/// The error for an applied configuration that does not fit the schema of its kind. Like the real API's, it has no
/// reason.
pub(crate) fn schema_mismatch(kind: &Kind, object: &Value, why: &str) -> ApiError {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    let (namespace, name, version) = (text("namespace"), text("name"), kind.api_version());
    let kind = &kind.name;
    let message = format!("failed to create typed patch object ({namespace}/{name}; {version}, Kind={kind}): {why}");
    ApiError::new(500, "", message)
}

fn find_wrong_type(value: &Value, path: &str, expected: Type) -> Option<&'static str> {
    let Some((name, rest)) = path.split_once('.').or(Some((path, ""))).filter(|(name, _)| !name.is_empty()) else {
        return (!expected.fits(value)).then_some(match value {
            Value::Bool(_) => "bool",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) | Value::Null => "object",
        });
    };
    if name == "*" {
        return value.as_array().into_iter().flatten().find_map(|item| find_wrong_type(item, rest, expected));
    }
    value.get(name).and_then(|value| find_wrong_type(value, rest, expected))
}

/// The first value of the wrong type.
pub(crate) fn types(kind: &Kind, object: &Value) -> Result<(), WrongType> {
    for (path, expected) in ALL.iter().chain(fields(kind)) {
        if let Some(found) = find_wrong_type(object, path, *expected) {
            return Err(WrongType { path: (*path).to_owned(), expected: *expected, found });
        }
    }
    let Some(at) = pod_spec(kind) else { return Ok(()) };
    for (path, expected) in POD {
        if let Some(found) = object.pointer(at).and_then(|spec| find_wrong_type(spec, path, *expected)) {
            let path = format!("{}.{path}", at.trim_start_matches('/').replace('/', "."));
            return Err(WrongType { path, expected: *expected, found });
        }
    }
    Ok(())
}

const SUBDOMAIN: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";

/// A DNS subdomain, as Kubernetes demands of most names.
pub(crate) fn valid_name(name: &str) -> bool {
    let word = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    name.len() <= 253
        && name.split('.').all(|label| {
            label.bytes().all(|b| word(b) || b == b'-')
                && label.bytes().next().is_some_and(word)
                && label.bytes().last().is_some_and(word)
        })
}

fn name_causes(kind: &Kind, object: &Value) -> Option<Cause> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if name.is_empty() {
        return Some(Cause::required("metadata.name", "name or generateName is required"));
    }
    // Names of roles may contain colons.
    let valid = if kind.group == "rbac.authorization.k8s.io" {
        !name.contains(['/', '%']) && name != "." && name != ".."
    } else {
        valid_name(name)
    };
    (!valid).then(|| Cause::invalid("metadata.name", &object["metadata"]["name"], SUBDOMAIN))
}

fn is_missing(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    }
}

fn pod_causes(spec: &Value, at: &str) -> Vec<Cause> {
    let mut causes = Vec::new();
    if is_missing(&spec["containers"]) {
        causes.push(Cause::required(format!("{at}.containers"), ""));
    }
    for (index, container) in spec["containers"].as_array().into_iter().flatten().enumerate() {
        for field in ["name", "image"] {
            if is_missing(&container[field]) {
                causes.push(Cause::required(format!("{at}.containers[{index}].{field}"), ""));
            }
        }
    }
    causes
}

fn workload_causes(object: &Value) -> Vec<Cause> {
    let (selector, labels) = (&object["spec"]["selector"], &object["spec"]["template"]["metadata"]["labels"]);
    if selector.is_null() {
        return vec![Cause::required("spec.selector", "")];
    }
    let wanted = selector["matchLabels"].as_object();
    if wanted.into_iter().flatten().any(|(key, value)| labels.get(key) != Some(value)) {
        let why = "`selector` does not match template `labels`";
        return vec![Cause::invalid("spec.template.metadata.labels", labels, why)];
    }
    Vec::new()
}

fn definition_causes(object: &Value) -> Vec<Cause> {
    let spec = &object["spec"];
    let mut causes: Vec<Cause> = ["/group", "/scope", "/names/plural", "/names/kind", "/versions"]
        .iter()
        .filter(|path| spec.pointer(path).is_none_or(is_missing))
        .map(|path| Cause::required(format!("spec{}", path.replace('/', ".")), ""))
        .collect();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let expected = format!("{}.{}", text(&spec["names"]["plural"]), text(&spec["group"]));
    if object["metadata"]["name"] != *expected {
        let why = "must be spec.names.plural+\".\"+spec.group";
        causes.push(Cause::invalid("metadata.name", &object["metadata"]["name"], why));
    }
    for (index, version) in spec["versions"].as_array().into_iter().flatten().enumerate() {
        if !version["schema"]["openAPIV3Schema"].is_object() {
            let field = format!("spec.versions[{index}].schema.openAPIV3Schema");
            causes.push(Cause::required(field, "schemas are required"));
        }
    }
    causes
}

fn refuse(kind: &Kind, object: &Value, causes: &[Cause]) -> Result<(), ApiError> {
    if causes.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(&kind.qualified(), object["metadata"]["name"].as_str().unwrap_or_default(), causes))
}

/// Whether a service needs ports: headless and external ones do not.
fn needs_ports(service: &Value) -> bool {
    service["type"] != "ExternalName" && service["clusterIP"] != "None"
}

/// Refuses an object that cannot be stored as it is.
pub(crate) fn object(kind: &Kind, object: &Value) -> Result<(), ApiError> {
    let mut causes: Vec<Cause> = name_causes(kind, object).into_iter().collect();
    match (kind.group.as_str(), kind.name.as_str()) {
        ("apps", "Deployment" | "DaemonSet" | "ReplicaSet" | "StatefulSet") => causes.extend(workload_causes(object)),
        ("", "Service") if needs_ports(&object["spec"]) && is_missing(&object["spec"]["ports"]) => {
            causes.push(Cause::required("spec.ports", ""));
        }
        ("apiextensions.k8s.io", "CustomResourceDefinition") => causes.extend(definition_causes(object)),
        ("storage.k8s.io", "StorageClass") if is_missing(&object["provisioner"]) => {
            causes.push(Cause::required("provisioner", ""));
        }
        ("batch", "CronJob") if is_missing(&object["spec"]["schedule"]) => {
            causes.push(Cause::required("spec.schedule", ""));
        }
        _ => {}
    }
    if let Some(at) = pod_spec(kind) {
        let spec = object.pointer(at).unwrap_or(&Value::Null);
        causes.extend(pod_causes(spec, &at.trim_start_matches('/').replace('/', ".")));
    }
    refuse(kind, object, &causes)
}

/// Refuses a change of immutable fields.
pub(crate) fn change(kind: &Kind, old: &Value, new: &Value) -> Result<(), ApiError> {
    let mut causes = Vec::new();
    let immutable = "field is immutable";
    match (kind.group.as_str(), kind.name.as_str()) {
        ("apps", "Deployment" | "DaemonSet" | "ReplicaSet") if old["spec"]["selector"] != new["spec"]["selector"] => {
            causes.push(Cause::invalid("spec.selector", &new["spec"]["selector"], immutable));
        }
        ("batch", "Job") if old["spec"]["template"] != new["spec"]["template"] => {
            causes.push(Cause::invalid("spec.template", &new["spec"]["template"], immutable));
        }
        ("rbac.authorization.k8s.io", _) if old["roleRef"] != new["roleRef"] => {
            causes.push(Cause::invalid("roleRef", &new["roleRef"], "cannot change roleRef"));
        }
        ("", "ConfigMap" | "Secret")
            if old["immutable"] == true && (old["data"] != new["data"] || new["immutable"] != true) =>
        {
            let message = "Forbidden: field is immutable when `immutable` is set".to_owned();
            causes.push(Cause { reason: "FieldValueForbidden", field: "data".to_owned(), message });
        }
        ("", "Pod") if immutable_pod_spec(old) != immutable_pod_spec(new) => {
            let message = "Forbidden: pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
            causes.push(Cause { reason: "FieldValueForbidden", field: "spec".to_owned(), message: message.to_owned() });
        }
        _ => {}
    }
    refuse(kind, new, &causes)
}

/// A pod's specification without the fields that may change.
fn immutable_pod_spec(pod: &Value) -> Value {
    let mut spec = pod["spec"].clone();
    if let Some(map) = spec.as_object_mut() {
        map.remove("activeDeadlineSeconds");
        map.remove("tolerations");
    }
    for list in ["containers", "initContainers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            container["image"] = Value::Null;
        }
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::kinds::of_plural;
    use serde_json::json;

    #[test]
    fn wrong_type_is_reported_like_the_go_decoder() {
        let kind = of_plural("apps", "deployments").unwrap();
        let app = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"replicas": "three"}});
        let wrong = types(&kind, &app).unwrap_err();
        assert_eq!(
            wrong.undecodable(&kind).to_string(),
            "Deployment in version \"v1\" cannot be handled as a Deployment: json: cannot unmarshal string into Go struct field Deployment.spec.replicas of type int32"
        );
        assert_eq!(
            wrong.untyped(&kind, &app).to_string(),
            "failed to create typed patch object (n/a; apps/v1, Kind=Deployment): .spec.replicas: expected numeric (int or float), got string"
        );
        let app = json!({"spec": {"template": {"spec": {"containers": [{"name": "x"}, {"name": 1}]}}}});
        assert_eq!(types(&kind, &app).unwrap_err().path, "spec.template.spec.containers.*.name");
        assert_eq!(types(&kind, &json!({"spec": []})).unwrap_err().found, "array");
    }

    #[test]
    fn each_missing_field_is_a_cause() {
        let kind = of_plural("", "pods").unwrap();
        let error = object(&kind, &json!({"metadata": {}, "spec": {"containers": [{"name": "a"}]}})).unwrap_err();
        assert_eq!(
            error.to_string(),
            "Pod \"\" is invalid: [metadata.name: Required value: name or generateName is required, spec.containers[0].image: Required value]"
        );
        assert_eq!(error.status()["details"]["causes"].as_array().unwrap().len(), 2);
    }

    #[test]
    fn a_pods_image_may_change_and_its_command_may_not() {
        let kind = of_plural("", "pods").unwrap();
        let pod = |image: &str, command: &str| json!({"spec": {"containers": [{"name": "a", "image": image, "command": [command]}]}});
        assert!(change(&kind, &pod("1", "x"), &pod("2", "x")).is_ok());
        assert_eq!(change(&kind, &pod("1", "x"), &pod("1", "y")).unwrap_err().code, 422);
    }

    #[test]
    fn names_are_dns_subdomains() {
        assert!(valid_name("server-1.lab"));
        for wrong in ["Server", "", "a/b", "-a", "a-", "a..b", "a_b"] {
            assert!(!valid_name(wrong), "{wrong}");
        }
    }
}
