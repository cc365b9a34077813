//! The steps in `plan.json`, which decide the timeline rows that each step is drawn in.

use record::read_back::part_name;
use serde::Deserialize;
use serde::de::IgnoredAny;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PlannedSteps {
    steps: Vec<Step>,
}

/// A step of the scenario.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Step {
    number: u64,
    name: String,
    nodes: Vec<String>,
    during: Vec<Step>,
    #[serde(rename = "step")]
    verb: Verb,
}

/// The verbs that act on nodes but are recorded as a single part for all of them.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct Verb {
    k3s: Option<IgnoredAny>,
    unplug: Option<IgnoredAny>,
    slow: Option<IgnoredAny>,
}

impl PlannedSteps {
    /// Returns the nodes that the step named `part` (`step 3 the app answers`) acts on; empty for a lab-wide step.
    pub(crate) fn nodes_of_step(&self, part: &str) -> &[String] {
        let mut steps = self.steps.iter().flat_map(|step| std::iter::once(step).chain(&step.during));
        let found = steps.find(|step| part_name("", Some(&format!("{} {}", step.number, step.name))) == part);
        let Verb { k3s, unplug, slow } = found.map(|step| step.verb).unwrap_or_default();
        found.filter(|_| k3s.or(unplug).or(slow).is_some()).map_or(&[], |step| &step.nodes)
    }
}
