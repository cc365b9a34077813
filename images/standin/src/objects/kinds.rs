//! The kinds that the API serves: those commonly applied to a k3s cluster, and those of established
//! CustomResourceDefinitions. Storage paths are those of a real API server.

use serde_json::{Value, json};

use crate::api::scale;
use crate::etcd::client::EtcdClient;
use crate::objects::error::ApiError;
use crate::objects::store;

pub(crate) const DEFINITIONS: &str = "customresourcedefinitions";

/// One kind of object as the API serves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Kind {
    /// Empty for the core group.
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) plural: String,
    pub(crate) name: String,
    pub(crate) short_names: Vec<String>,
    pub(crate) namespaced: bool,
    /// Whether `status` is a subresource, which writes to the object itself leave alone.
    pub(crate) has_status: bool,
    /// Where its objects are below `/registry/`.
    folder: String,
    /// Defined by a CustomResourceDefinition.
    pub(crate) custom: bool,
}

/// Group and version, plural, kind, short names, namespaced, status, folder in etcd.
type Row = (&'static str, &'static str, &'static str, &'static str, bool, bool, &'static str);

const BUILT_IN: &[Row] = &[
    ("v1", "configmaps", "ConfigMap", "cm", true, false, "configmaps"),
    ("v1", "endpoints", "Endpoints", "ep", true, false, "services/endpoints"),
    ("v1", "events", "Event", "ev", true, false, "events"),
    ("v1", "limitranges", "LimitRange", "limits", true, false, "limitranges"),
    ("v1", "namespaces", "Namespace", "ns", false, true, "namespaces"),
    ("v1", "nodes", "Node", "no", false, true, "minions"),
    ("v1", "persistentvolumeclaims", "PersistentVolumeClaim", "pvc", true, true, "persistentvolumeclaims"),
    ("v1", "persistentvolumes", "PersistentVolume", "pv", false, true, "persistentvolumes"),
    ("v1", "pods", "Pod", "po", true, true, "pods"),
    ("v1", "replicationcontrollers", "ReplicationController", "rc", true, true, "controllers"),
    ("v1", "resourcequotas", "ResourceQuota", "quota", true, true, "resourcequotas"),
    ("v1", "secrets", "Secret", "", true, false, "secrets"),
    ("v1", "serviceaccounts", "ServiceAccount", "sa", true, false, "serviceaccounts"),
    ("v1", "services", "Service", "svc", true, true, "services/specs"),
    (
        "apiextensions.k8s.io/v1",
        DEFINITIONS,
        "CustomResourceDefinition",
        "crd,crds",
        false,
        true,
        "apiextensions.k8s.io/customresourcedefinitions",
    ),
    ("apps/v1", "controllerrevisions", "ControllerRevision", "", true, false, "controllerrevisions"),
    ("apps/v1", "daemonsets", "DaemonSet", "ds", true, true, "daemonsets"),
    ("apps/v1", "deployments", "Deployment", "deploy", true, true, "deployments"),
    ("apps/v1", "replicasets", "ReplicaSet", "rs", true, true, "replicasets"),
    ("apps/v1", "statefulsets", "StatefulSet", "sts", true, true, "statefulsets"),
    (
        "autoscaling/v1",
        "horizontalpodautoscalers",
        "HorizontalPodAutoscaler",
        "hpa",
        true,
        true,
        "horizontalpodautoscalers",
    ),
    ("batch/v1", "cronjobs", "CronJob", "cj", true, true, "cronjobs"),
    ("batch/v1", "jobs", "Job", "", true, true, "jobs"),
    ("coordination.k8s.io/v1", "leases", "Lease", "", true, false, "leases"),
    ("discovery.k8s.io/v1", "endpointslices", "EndpointSlice", "", true, false, "endpointslices"),
    ("helm.cattle.io/v1", "helmchartconfigs", "HelmChartConfig", "", true, false, "helm.cattle.io/helmchartconfigs"),
    ("helm.cattle.io/v1", "helmcharts", "HelmChart", "", true, true, "helm.cattle.io/helmcharts"),
    ("k3s.cattle.io/v1", "addons", "Addon", "", true, false, "k3s.cattle.io/addons"),
    ("networking.k8s.io/v1", "ingressclasses", "IngressClass", "", false, false, "ingressclasses"),
    ("networking.k8s.io/v1", "ingresses", "Ingress", "ing", true, true, "ingress"),
    ("networking.k8s.io/v1", "networkpolicies", "NetworkPolicy", "netpol", true, false, "networkpolicies"),
    ("node.k8s.io/v1", "runtimeclasses", "RuntimeClass", "", false, false, "runtimeclasses"),
    ("policy/v1", "poddisruptionbudgets", "PodDisruptionBudget", "pdb", true, true, "poddisruptionbudgets"),
    (
        "rbac.authorization.k8s.io/v1",
        "clusterrolebindings",
        "ClusterRoleBinding",
        "",
        false,
        false,
        "clusterrolebindings",
    ),
    ("rbac.authorization.k8s.io/v1", "clusterroles", "ClusterRole", "", false, false, "clusterroles"),
    ("rbac.authorization.k8s.io/v1", "rolebindings", "RoleBinding", "", true, false, "rolebindings"),
    ("rbac.authorization.k8s.io/v1", "roles", "Role", "", true, false, "roles"),
    ("scheduling.k8s.io/v1", "priorityclasses", "PriorityClass", "pc", false, false, "priorityclasses"),
    ("storage.k8s.io/v1", "csidrivers", "CSIDriver", "", false, false, "csidrivers"),
    ("storage.k8s.io/v1", "storageclasses", "StorageClass", "sc", false, false, "storageclasses"),
    ("storage.k8s.io/v1", "volumeattachments", "VolumeAttachment", "", false, true, "volumeattachments"),
];

fn built_in(row: &Row) -> Kind {
    let (api_version, plural, name, short_names, namespaced, has_status, folder) = *row;
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    Kind {
        group: group.to_owned(),
        version: version.to_owned(),
        plural: plural.to_owned(),
        name: name.to_owned(),
        short_names: short_names.split(',').filter(|n| !n.is_empty()).map(str::to_owned).collect(),
        namespaced,
        has_status,
        folder: folder.to_owned(),
        custom: false,
    }
}

impl Kind {
    /// `apps/v1`, or `v1` for the core group.
    pub(crate) fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }

    /// The plural with its group, such as `deployments.apps`.
    pub(crate) fn resource(&self) -> String {
        if self.group.is_empty() { self.plural.clone() } else { format!("{}.{}", self.plural, self.group) }
    }

    /// The kind with its group, such as `Deployment.apps`.
    pub(crate) fn qualified(&self) -> String {
        if self.group.is_empty() { self.name.clone() } else { format!("{}.{}", self.name, self.group) }
    }

    /// Whether `word`, in lowercase and with or without the group, is one of its names.
    pub(crate) fn is_called(&self, word: &str) -> bool {
        let (name, group) = word.split_once('.').unwrap_or((word, &self.group));
        group == self.group
            && (name == self.plural || name == self.name.to_lowercase() || self.short_names.iter().any(|s| s == name))
    }

    /// The prefix of its keys, of one namespace or of all.
    pub(crate) fn prefix(&self, namespace: Option<&str>) -> String {
        match namespace {
            Some(namespace) if self.namespaced => format!("/registry/{}/{namespace}/", self.folder),
            _ => format!("/registry/{}/", self.folder),
        }
    }

    /// Its entries of an APIResourceList.
    pub(crate) fn describe(&self) -> Vec<Value> {
        let mut entry = json!({
            "name": self.plural, "singularName": self.name.to_lowercase(), "namespaced": self.namespaced, "kind": self.name,
            "verbs": ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"],
        });
        if !self.short_names.is_empty() {
            entry["shortNames"] = json!(self.short_names);
        }
        if matches!(
            self.plural.as_str(),
            "pods"
                | "replicationcontrollers"
                | "services"
                | "daemonsets"
                | "deployments"
                | "replicasets"
                | "statefulsets"
                | "cronjobs"
                | "jobs"
        ) {
            entry["categories"] = json!(["all"]);
        }
        let mut entries = vec![entry];
        if self.has_status {
            entries.push(json!({
                "name": format!("{}/status", self.plural), "singularName": "", "namespaced": self.namespaced,
                "kind": self.name, "verbs": ["get", "patch", "update"],
            }));
        }
        if scale::has_scale(self) {
            entries.push(json!({
                "name": format!("{}/scale", self.plural), "singularName": "", "namespaced": self.namespaced,
                "group": "autoscaling", "version": "v1", "kind": "Scale", "verbs": ["get", "patch", "update"],
            }));
        }
        entries
    }
}

pub(crate) fn built_in_kinds() -> Vec<Kind> {
    BUILT_IN.iter().map(built_in).collect()
}

pub(crate) fn of_plural(group: &str, plural: &str) -> Option<Kind> {
    BUILT_IN.iter().find(|row| row.1 == plural && row.0.split_once('/').map_or("", |(g, _)| g) == group).map(built_in)
}

/// A built-in kind of the core group.
pub(crate) fn core(plural: &str) -> Result<Kind, ApiError> {
    of_plural("", plural).ok_or_else(ApiError::no_such_path)
}

/// The kinds of a CustomResourceDefinition: one for each version that is served.
pub(crate) fn of_definition(definition: &Value) -> Vec<Kind> {
    let spec = &definition["spec"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let established = definition["status"]["conditions"]
        .as_array()
        .is_some_and(|all| all.iter().any(|c| c["type"] == "Established" && c["status"] == "True"));
    if !established {
        return Vec::new();
    }
    let (group, plural) = (text(&spec["group"]), text(&spec["names"]["plural"]));
    let served = spec["versions"].as_array().into_iter().flatten().filter(|v| v["served"] == true);
    served
        .map(|version| Kind {
            folder: format!("{group}/{plural}"),
            group: group.clone(),
            version: text(&version["name"]),
            plural: plural.clone(),
            name: text(&spec["names"]["kind"]),
            short_names: spec["names"]["shortNames"].as_array().into_iter().flatten().map(text).collect(),
            namespaced: spec["scope"] == "Namespaced",
            has_status: version["subresources"]["status"].is_object(),
            custom: true,
        })
        .collect()
}

/// The kind that a path names.
pub(crate) async fn find(etcd: &EtcdClient, group: &str, version: &str, plural: &str) -> Result<Kind, ApiError> {
    if let Some(kind) = of_plural(group, plural).filter(|k| k.version == version) {
        return Ok(kind);
    }
    // A definition's name is the plural with its group.
    let Some(definitions) = of_plural("apiextensions.k8s.io", DEFINITIONS).filter(|_| !group.is_empty()) else {
        return Err(ApiError::no_such_path());
    };
    match store::get(etcd, &definitions, None, &format!("{plural}.{group}")).await {
        Ok(definition) => {
            of_definition(&definition).into_iter().find(|k| k.version == version).ok_or_else(ApiError::no_such_path)
        }
        Err(error) if error.code == 404 => Err(ApiError::no_such_path()),
        Err(error) => Err(error),
    }
}

/// All built-in and custom kinds.
pub(crate) async fn all(etcd: &EtcdClient) -> Result<Vec<Kind>, ApiError> {
    let mut kinds = built_in_kinds();
    if let Some(definitions) = of_plural("apiextensions.k8s.io", DEFINITIONS) {
        let list = store::list(etcd, &definitions, None).await?;
        kinds.extend(list.items.iter().flat_map(of_definition));
    }
    Ok(kinds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_a_real_server() {
        let pods = of_plural("", "pods").unwrap();
        assert_eq!(pods.prefix(Some("default")), "/registry/pods/default/");
        assert_eq!(of_plural("", "nodes").unwrap().prefix(None), "/registry/minions/");
        let deployments = of_plural("apps", "deployments").unwrap();
        assert_eq!((deployments.resource(), deployments.api_version()), ("deployments.apps".into(), "apps/v1".into()));
        assert_eq!(of_plural("", "deployments"), None);
    }

    #[test]
    fn a_definition_serves_its_kind_once_it_is_established() {
        let mut definition = json!({"spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["w"]},
            "versions": [{"name": "v1", "served": true, "subresources": {"status": {}}}, {"name": "v0", "served": false}],
        }});
        assert_eq!(of_definition(&definition), []);
        definition["status"] = json!({"conditions": [{"type": "Established", "status": "True"}]});
        let kinds = of_definition(&definition);
        assert_eq!(kinds.len(), 1);
        assert_eq!(kinds[0].prefix(Some("a")), "/registry/example.com/widgets/a/");
        assert!(kinds[0].has_status && kinds[0].custom);
    }
}
