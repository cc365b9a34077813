//! What the scenario's `registries.yaml` files mean for the lab's registry mirror.

use std::collections::BTreeMap;

use k3s::paths::REGISTRIES_FILE;
use k3s::registries::{FILE_FLAG, RegistriesYaml};

use super::NodePlan;
use crate::registry::Registry;

impl NodePlan {
    /// The path of the node's `registries.yaml`.
    #[must_use]
    pub fn registries_path(&self) -> &str {
        self.k3s_value(FILE_FLAG).unwrap_or(REGISTRIES_FILE)
    }

    /// That file, if it is among the scenario's.
    pub(super) fn registries_file(&self) -> Option<RegistriesYaml> {
        let file = self.files.iter().find(|file| file.path == self.registries_path())?;
        RegistriesYaml::parse(&file.content, &file.path).ok()
    }
}

/// For each registry that the scenario's files give another mirror, the nodes that have such a file.
pub(super) fn bypassed(registries: &[Registry], nodes: &[NodePlan]) -> BTreeMap<String, Vec<String>> {
    let mut bypassed: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.role.in_cluster()) {
        let Some(file) = node.registries_file() else { continue };
        for registry in registries.iter().map(ToString::to_string).filter(|registry| file.has_endpoint(registry)) {
            bypassed.entry(registry).or_default().push(node.name.clone());
        }
    }
    bypassed
}
