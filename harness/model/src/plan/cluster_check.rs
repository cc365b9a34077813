//! What the cluster check does in a run, and which of its findings fail the run.

use serde::{Deserialize, Serialize};

use super::Plan;
use crate::scenario::steps::{Action, WaitTarget};
use crate::scenario::{Layer, Scenario, VerifyCluster};

/// The settings of the cluster check. Stored plans have its fields, so ask its methods for their meaning.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct CheckPlan {
    /// Whether the scenario has `verify_pods` or `verify_cluster`, so that the cluster check can fail the run.
    #[serde(default, rename = "verifies_strictly", skip_serializing_if = "std::ops::Not::not")]
    is_enforced: bool,
    /// Whether it also gives the nodes images. If not, pods are verified only if the nodes turn out to have k3s's.
    #[serde(default, rename = "verifies_pods", skip_serializing_if = "std::ops::Not::not")]
    provides_images: bool,
    /// The scenario's `verify_cluster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    verify_cluster: Option<VerifyCluster>,
}

/// When the check starts pods of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestPods {
    Never,
    IfNodesHaveImages,
    Always,
}

/// What it means for a run that a layer is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Error,
    Warning,
    /// The layer is not tested.
    LeftOut,
}

impl CheckPlan {
    pub(super) fn of(scenario: &Scenario) -> Self {
        let is_enforced = scenario.enforces_cluster_check();
        Self {
            is_enforced,
            provides_images: is_enforced && scenario.provides_k3s_images(),
            verify_cluster: scenario.verify_cluster.clone(),
        }
    }

    /// Whether a broken layer can fail the run.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.is_enforced
    }

    #[must_use]
    pub fn test_pods(&self) -> TestPods {
        if self.provides_images {
            TestPods::Always
        } else if self.is_enforced {
            TestPods::IfNodesHaveImages
        } else {
            TestPods::Never
        }
    }

    #[must_use]
    pub fn severity(&self, layer: Layer) -> Severity {
        match &self.verify_cluster {
            Some(layers) if layers.except.contains(&layer) => Severity::LeftOut,
            Some(layers) if !layer.is_optional() || layers.require.contains(&layer) => Severity::Error,
            None if self.is_enforced && layer.is_basic() => Severity::Error,
            _ => Severity::Warning,
        }
    }

    /// Describes `verify_cluster`, if the scenario has it.
    pub(super) fn describe_layers(&self) -> Option<String> {
        let VerifyCluster { except, require } = self.verify_cluster.as_ref()?;
        let mut text = "all layers must work".to_owned();
        for (word, layers) in [("including", require), ("except", except)] {
            let names: Vec<String> = layers.iter().map(Layer::to_string).collect();
            if !names.is_empty() {
                text = format!("{text}, {word} {}", names.join(", "));
            }
        }
        Some(text)
    }
}

impl Plan {
    /// Whether the step with this number, or a later one, is or contains a `wait: cluster`.
    #[must_use]
    pub fn checks_cluster_from(&self, number: usize) -> bool {
        let later = self.steps.iter().filter(|planned| planned.number >= number);
        later.flat_map(|planned| planned.step.with_inner()).any(|step| step.action == Action::Wait(WaitTarget::Cluster))
    }
}
