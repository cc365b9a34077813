//! The result of a cluster check, layer by layer.

use serde::{Deserialize, Serialize};

/// One check of the cluster, in phase `verify` or in a `wait: cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct CheckRecord {
    /// The step; none in phase `verify`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Every layer, from the bottom up.
    pub layers: Vec<LayerRecord>,
}

/// What a check has seen of one layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LayerRecord {
    /// Its name, as in `verify_cluster`.
    pub layer: String,
    /// The result of its test.
    pub status: LayerStatus,
    /// Why it is broken or was not checked. For a verified layer, what its test had to leave out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of a layer's test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LayerStatus {
    Verified,
    Broken,
    NotChecked,
}
