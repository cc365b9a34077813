//! The steps in `plan.json`, which decide the timeline rows that each step is drawn in.

use std::collections::BTreeMap;

use model::scenario::steps::has_one_record;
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
    /// The step as written: its verb and its options.
    #[serde(rename = "step")]
    keys: BTreeMap<String, IgnoredAny>,
}

impl PlannedSteps {
    /// Returns the nodes that the step named `part` (`step 3 the app answers`) acts on; empty for a lab-wide step.
    pub(crate) fn nodes_of_step(&self, part: &str) -> &[String] {
        let mut steps = self.steps.iter().flat_map(|step| std::iter::once(step).chain(&step.during));
        let found = steps.find(|step| part_name("", Some(&format!("{} {}", step.number, step.name))) == part);
        found.filter(|step| step.keys.keys().any(|key| has_one_record(key))).map_or(&[], |step| &step.nodes)
    }
}
