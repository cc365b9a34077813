//! Discovery of object kinds: finds a kind by any of its names, and checks whether anything in the cluster defines it.

use crate::answers::kinds::{
    NamedKind, ResourceKind, groups, has_definition, has_definition_named, is_aggregated, kinds,
};

use super::objects::{ANSWER_MAX_BYTES, LIST_MAX_BYTES, encoded};
use super::{ClusterApi, ClusterError};
use crate::cluster::http::RequestSpec;

/// The path that lists all custom resource definitions.
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// Kubernetes's built-in API groups that have a dot in their names.
const BUILT_IN_GROUPS: [&str; 18] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "certificates.k8s.io",
    "coordination.k8s.io",
    "discovery.k8s.io",
    "events.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "internal.apiserver.k8s.io",
    "networking.k8s.io",
    "node.k8s.io",
    "rbac.authorization.k8s.io",
    "resource.k8s.io",
    "scheduling.k8s.io",
    "storage.k8s.io",
    "storagemigration.k8s.io",
];

/// Whether this `apiVersion` is built into Kubernetes, so that all its kinds exist from the start. Definitions cannot
/// add kinds to it: the groups that they create have a dot in their names.
#[must_use]
pub fn is_built_in(version: &str) -> bool {
    let group = version.split_once('/').map_or("", |(group, _)| group);
    !group.contains('.') || BUILT_IN_GROUPS.contains(&group)
}

impl ClusterApi {
    /// Finds a kind by any of its names: `deployment`, `po`, `certificates.cert-manager.io`.
    ///
    /// # Errors
    /// [`ClusterError::UnknownKind`], or the API failed or refused the request.
    pub async fn kind_named(&self, name: &str) -> Result<ResourceKind, ClusterError> {
        let (word, group) = name.split_once('.').map_or((name, None), |(word, group)| (word, Some(group)));
        let find_kind = |named_kinds: Vec<NamedKind>| {
            named_kinds.into_iter().find(|one| one.names.iter().any(|alias| alias == word)).map(|one| one.kind)
        };
        if group.is_none()
            && let Some(kind) = find_kind(self.kinds_of("v1").await?)
        {
            return Ok(kind);
        }
        let answer = self.request_ok(&RequestSpec::get("/apis"), ANSWER_MAX_BYTES).await?;
        let mut versions = groups(&answer).map_err(|refused| self.refused(&refused))?;
        versions.retain(|version| group.is_none_or(|group| version.split('/').next() == Some(group)));
        // These groups have the most common kinds, so they are queried first.
        versions.sort_by_key(|version| !["apps/", "batch/"].iter().any(|group| version.starts_with(group)));
        let mut unresponsive = Vec::new();
        // Like kubectl, query all versions of a group before the next group.
        for version in versions {
            match self.kinds_of(&version).await {
                Ok(kinds) => {
                    if let Some(kind) = find_kind(kinds) {
                        return Ok(kind);
                    }
                }
                // A group may be served by an aggregated API server that is down.
                Err(ClusterError::Answered { code: 500.., .. } | ClusterError::TimedOut { .. }) => {
                    unresponsive.push(version)
                }
                Err(error) => return Err(error),
            }
        }
        match unresponsive.as_slice() {
            [] => Err(self.unknown(name, true)),
            unresponsive => Err(self.unknown(&format!("{name} ({} did not respond)", unresponsive.join(", ")), true)),
        }
    }

    /// Finds a kind by the `apiVersion` and the `kind` of an object.
    ///
    /// # Errors
    /// [`ClusterError::UnknownKind`], or the API failed or refused the request.
    pub async fn kind_of(&self, version: &str, kind: &str) -> Result<ResourceKind, ClusterError> {
        let named_kinds = self.kinds_of(version).await?;
        let found = named_kinds.into_iter().map(|one| one.kind).find(|one| one.kind == kind);
        found.ok_or_else(|| self.unknown(&format!("{version} {kind}"), !is_built_in(version)))
    }

    fn unknown(&self, kind: &str, can_be_defined: bool) -> ClusterError {
        ClusterError::UnknownKind { node: self.node.clone(), kind: kind.to_owned(), can_be_defined }
    }

    async fn kinds_of(&self, version: &str) -> Result<Vec<NamedKind>, ClusterError> {
        let root = if version.contains('/') { "apis" } else { "api" };
        let version = version.split('/').map(encoded).collect::<Vec<_>>().join("/");
        match self.request_ok(&RequestSpec::get(&format!("/{root}/{version}")), ANSWER_MAX_BYTES).await {
            Ok(body) => kinds(&body).map_err(|refused| self.refused(&refused)),
            Err(ClusterError::Answered { code: 404, .. }) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Whether nothing in the cluster defines a kind of this name (as for [`ClusterApi::kind_named`]), so that it has
    /// no objects. Built-in kinds have no definition, and an API that has just started may not know them yet.
    pub async fn lacks_kind(&self, name: &str) -> Result<bool, ClusterError> {
        match self.kind_named(name).await {
            // If groups that may have the kind did not respond, `kind` lists them too, and does not equal `name`.
            Err(ClusterError::UnknownKind { kind, .. }) if kind == name => {
                let definitions = self.request_ok(&RequestSpec::get(DEFINITIONS), LIST_MAX_BYTES).await?;
                let (word, group) = name.split_once('.').map_or((name, None), |(word, group)| (word, Some(group)));
                let is_defined = has_definition_named(&definitions, group, word);
                is_defined.map(|is_defined| !is_defined).map_err(|refused| self.refused(&refused))
            }
            Ok(_) | Err(ClusterError::UnknownKind { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Whether this kind is built in, or defined by anything in the cluster. Discovery is incomplete on an API that has
    /// just started or has not yet seen a new definition, whereas stored objects are the same on all servers.
    pub(super) async fn is_defined(&self, api_version: &str, kind: &str) -> Result<bool, ClusterError> {
        if is_built_in(api_version) {
            return Ok(true);
        }
        let (group, version) = api_version.split_once('/').unwrap_or_default();
        let definitions = self.request_ok(&RequestSpec::get(DEFINITIONS), LIST_MAX_BYTES).await?;
        if has_definition(&definitions, group, kind).map_err(|refused| self.refused(&refused))? {
            return Ok(true);
        }
        let service = encoded(&format!("{version}.{group}"));
        let service = format!("/apis/apiregistration.k8s.io/v1/apiservices/{service}");
        match self.request_ok(&RequestSpec::get(&service), ANSWER_MAX_BYTES).await {
            Ok(service) => is_aggregated(&service).map_err(|refused| self.refused(&refused)),
            Err(ClusterError::Answered { code: 404, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
