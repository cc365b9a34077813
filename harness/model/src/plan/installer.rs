//! What changes in a run if the scenario's own steps form the cluster.

use serde::{Deserialize, Serialize};

use super::{NodePlan, Plan, Stage, StepPlan};
use crate::scenario::Scenario;
use crate::scenario::steps::{Action, WaitTarget};

/// Which nodes an installer's cluster must have when a step adopts it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Adoption {
    /// Nodes with `joins: later` may be missing.
    NodesSoFar,
    /// No later step adopts the cluster, so none may be missing.
    AllNodes,
}

impl Adoption {
    /// The adoption before the step with this number, if it is one of the `adopting` steps.
    pub(super) fn of(adopting: &[usize], number: usize) -> Option<Self> {
        let index = adopting.binary_search(&number).ok()?;
        Some(if index + 1 == adopting.len() { Self::AllNodes } else { Self::NodesSoFar })
    }
}

impl Plan {
    /// Whether the harness installs, configures and sanitizes k3s on this node.
    #[must_use]
    pub fn sets_up_k3s_on(&self, node: &NodePlan) -> bool {
        node.role.in_cluster() && !self.has_installer
    }

    /// Whether it has an installer that has not produced a cluster yet.
    #[must_use]
    pub fn awaits_installer(&self) -> bool {
        self.has_installer && self.nodes.iter().all(|node| node.installed.is_none())
    }

    /// Whether any machine may reboot during this step: it is the installer, or may run a playbook.
    #[must_use]
    pub fn allows_reboots_in(&self, step: &StepPlan) -> bool {
        step.stage == Stage::Install || (self.has_installer && matches!(step.step.action, Action::Host(_)))
    }
}

/// Warns of an empty `install`, and of the first step for a group of nodes that skips one which a playbook may have added.
pub(super) fn warnings(scenario: &Scenario, steps: &[StepPlan]) -> Vec<String> {
    let between = steps
        .split(|planned| planned.stage < Stage::Formed || planned.step.action == Action::Wait(WaitTarget::Cluster));
    let later = between.flat_map(|steps| steps.iter().skip_while(|one| one.step.action.program().is_none()).skip(1));
    let mut later = later.filter(|_| scenario.has_installer());
    let skipped = later.find_map(|StepPlan { number, nodes, step, .. }| {
        let skipped =
            scenario.nodes.iter().find(|node| step.on.includes_role(node.role) && !nodes.contains(&node.name))?;
        Some(format!(
            "step {number} skips {}; if an earlier step adds it, put `wait: cluster` between them",
            skipped.name
        ))
    });
    let empty =
        scenario.has_empty_install.then(|| "`install` has no steps, so the harness forms the cluster".to_owned());
    skipped.into_iter().chain(empty).collect()
}
