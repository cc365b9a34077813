//! Parses Kubernetes API discovery, and the objects that extend it: custom resource definitions, and aggregated API
//! servers.
//!
//! Sources: <https://kubernetes.io/docs/reference/using-api/api-concepts/>,
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/api-extension/>.

use serde::Deserialize;

use super::json::{self, AtMost};
use super::nodes::is_subdomain;
use super::refused::{Refused, excerpt};

/// Maximum number of kinds per group, and of groups.
const KINDS_MAX: usize = 500;
/// Maximum number of definitions in a cluster, and of short names per definition.
const DEFINITIONS_MAX: usize = 5_000;
const SHORT_NAMES_MAX: usize = 500;

/// A kind of objects, and the parts of its URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceKind {
    /// `v1`, `apps/v1`.
    pub version: String,
    /// `Deployment`.
    pub kind: String,
    /// Its name in URLs: `deployments`.
    pub plural: String,
    /// Whether its objects are in namespaces.
    pub namespaced: bool,
}

impl ResourceKind {
    /// A kind of the core group.
    #[must_use]
    pub fn core(kind: &str, plural: &str, namespaced: bool) -> Self {
        Self { version: "v1".to_owned(), kind: kind.to_owned(), plural: plural.to_owned(), namespaced }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kinds {
    group_version: String,
    resources: AtMost<Kind, KINDS_MAX>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kind {
    name: String,
    #[serde(default)]
    singular_name: String,
    kind: String,
    namespaced: bool,
    #[serde(default)]
    short_names: AtMost<String, KINDS_MAX>,
}

#[derive(Deserialize)]
struct Groups {
    groups: AtMost<Group, KINDS_MAX>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    preferred_version: GroupVersion,
    #[serde(default)]
    versions: AtMost<GroupVersion, KINDS_MAX>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupVersion {
    group_version: String,
}

/// A kind with all the names that users can call it by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedKind {
    pub kind: ResourceKind,
    /// `deployments`, `deployment`, `deploy`.
    pub names: Vec<String>,
}

/// Reads the kinds of one group's version.
pub fn kinds(body: &[u8]) -> Result<Vec<NamedKind>, Refused> {
    let Kinds { group_version, resources } = json::read(body)?;
    check_url_part(&group_version, "groupVersion")?;
    let mut found = Vec::new();
    // `deployments/scale` is a subresource, not a kind.
    for one in resources.0.into_iter().filter(|one| !one.name.contains('/')) {
        check_url_part(&one.name, "resources.name")?;
        let mut names = vec![one.name.clone(), one.singular_name, one.kind.to_lowercase()];
        names.extend(one.short_names.0);
        let (version, kind) = (group_version.clone(), one.kind);
        let kind = ResourceKind { version, kind, plural: one.name, namespaced: one.namespaced };
        found.push(NamedKind { kind, names });
    }
    Ok(found)
}

/// Reads the versions of every group, with each group's preferred version first. Other versions may have additional
/// kinds.
pub fn groups(body: &[u8]) -> Result<Vec<String>, Refused> {
    let Groups { groups } = json::read(body)?;
    let mut found = Vec::new();
    for Group { preferred_version: GroupVersion { group_version: preferred }, versions } in groups.0 {
        let others = versions.0.into_iter().map(|one| one.group_version).filter(|version| *version != preferred);
        let others: Vec<String> = others.collect();
        found.push(preferred);
        found.extend(others);
    }
    found.iter().try_for_each(|version| check_url_part(version, "groupVersion"))?;
    Ok(found)
}

/// Checks a part of a URL: letters, digits and `.-`, and a slash between group and version.
fn check_url_part(part: &str, field: &str) -> Result<(), Refused> {
    if part.split('/').count() <= 2 && part.split('/').all(is_subdomain) {
        return Ok(());
    }
    Err(Refused::new(field, format!("`{}` is not valid in a URL path", excerpt(part))))
}

#[derive(Deserialize)]
struct Definitions {
    items: AtMost<Definition, DEFINITIONS_MAX>,
}

#[derive(Deserialize)]
struct Definition {
    spec: Defined,
}

#[derive(Deserialize)]
struct Defined {
    group: String,
    names: Names,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Names {
    kind: String,
    #[serde(default)]
    plural: String,
    #[serde(default)]
    singular: String,
    #[serde(default)]
    short_names: AtMost<String, SHORT_NAMES_MAX>,
}

#[derive(Deserialize)]
struct ApiService {
    spec: Registration,
}

#[derive(Deserialize)]
struct Registration {
    /// The aggregated server; `None` if the API server serves the group itself, as it does for all definitions.
    service: Option<serde::de::IgnoredAny>,
}

/// Whether a list of `CustomResourceDefinition`s has one of this kind, in any version.
pub fn has_definition(body: &[u8], group: &str, kind: &str) -> Result<bool, Refused> {
    let Definitions { items } = json::read(body)?;
    Ok(items.0.iter().any(|Definition { spec }| spec.group == group && spec.names.kind == kind))
}

/// Like [`has_definition`], but matches any of the kind's names: `widget`, `widgets`. Without a group, any group
/// matches.
pub fn has_definition_named(body: &[u8], group: Option<&str>, word: &str) -> Result<bool, Refused> {
    let Definitions { items } = json::read(body)?;
    let has_name = |Names { kind, plural, singular, short_names }: &Names| {
        kind.to_lowercase() == word || [plural, singular].into_iter().chain(&short_names.0).any(|name| name == word)
    };
    let is_match =
        |Definition { spec }: &Definition| group.is_none_or(|group| spec.group == group) && has_name(&spec.names);
    Ok(items.0.iter().any(is_match))
}

/// Whether an `APIService` points to an aggregated API server.
pub fn is_aggregated(body: &[u8]) -> Result<bool, Refused> {
    json::read(body).map(|ApiService { spec }| spec.service.is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn kinds_are_known_by_all_their_names() {
        let body = json!({"kind": "APIResourceList", "groupVersion": "apps/v1", "resources": [
            {"name": "deployments", "singularName": "deployment", "namespaced": true, "kind": "Deployment", "shortNames": ["deploy"], "verbs": []},
            {"name": "deployments/scale", "singularName": "", "namespaced": true, "kind": "Scale", "verbs": []},
        ]});
        let found = kinds(body.to_string().as_bytes()).unwrap();
        assert_eq!(found.len(), 1);
        assert!(["deployment", "deployments", "deploy"].iter().all(|name| found[0].names.iter().any(|n| n == name)));
        assert_eq!((found[0].kind.plural.as_str(), found[0].kind.version.as_str()), ("deployments", "apps/v1"));
    }

    #[test]
    fn the_preferred_version_of_a_group_comes_first() {
        let version = |name: &str| json!({"groupVersion": name, "version": "v"});
        let of = |preferred: &str, all: &[&str]| {
            let versions: Vec<Value> = all.iter().map(|name| version(name)).collect();
            json!({"name": "x", "versions": versions, "preferredVersion": version(preferred)})
        };
        let body = json!({"groups": [of("a/v2", &["a/v3", "a/v2", "a/v1"]), of("b/v1", &["b/v1"])]}).to_string();
        assert_eq!(groups(body.as_bytes()).unwrap(), ["a/v2", "a/v3", "a/v1", "b/v1"]);
        let hostile = json!({"groups": [of("a/v2", &["a/v2", "../secrets"])]}).to_string();
        assert!(groups(hostile.as_bytes()).is_err());
    }

    #[test]
    fn discovery_cannot_inject_url_paths() {
        for (version, name) in [("apps/v1", "../secrets"), ("apps/v1/../x", "deployments"), ("a b", "deployments")] {
            let resources = json!([{"name": name, "kind": "X", "namespaced": true}]);
            let body = json!({"groupVersion": version, "resources": resources}).to_string();
            // A name with a slash is a subresource, which is left out.
            assert!(kinds(body.as_bytes()).is_err() || kinds(body.as_bytes()).unwrap().is_empty(), "{version} {name}");
        }
    }

    #[test]
    fn a_definition_is_found_by_its_group_and_kind() {
        let spec = json!({"group": "example.com", "names": {"kind": "Widget", "plural": "widgets"}, "versions": []});
        let body = json!({"metadata": {}, "items": [{"metadata": {"name": "widgets.example.com"}, "spec": spec}]});
        let has = |group: &str, kind: &str| has_definition(body.to_string().as_bytes(), group, kind).unwrap();
        assert!(has("example.com", "Widget"));
        assert!(!has("example.com", "Cake") && !has("example.org", "Widget"));
        assert!(has_definition(b"{\"items\": [{}]}", "example.com", "Widget").is_err());
    }

    #[test]
    fn a_definition_is_found_by_any_name_of_its_kind() {
        let names = json!({"kind": "Widget", "plural": "widgets", "singular": "widget", "shortNames": ["wd"]});
        let body = json!({"items": [{"spec": {"group": "example.com", "names": names}}]}).to_string();
        let has = |group, word| has_definition_named(body.as_bytes(), group, word).unwrap();
        assert!(["widget", "widgets", "wd"].into_iter().all(|word| has(None, word) && has(Some("example.com"), word)));
        assert!(!has(None, "cake") && !has(Some("example.org"), "widget"));
    }

    #[test]
    fn an_aggregated_server_has_a_service() {
        let own = |spec: Value| is_aggregated(json!({ "spec": spec }).to_string().as_bytes()).unwrap();
        assert!(own(json!({"service": {"name": "metrics-server", "namespace": "kube-system"}})));
        assert!(!own(json!({"group": "example.com"})) && !own(json!({"service": null})));
    }
}
