//! The steps in `plan.json`, which decide the timeline rows that each step is drawn in.

use std::collections::BTreeMap;

use model::scenario::steps::has_one_record;
use record::stored_run::part_name;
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

impl Step {
    /// Finds the step named `part`: this one, or one at any depth under its `during`.
    fn find(&self, part: &str) -> Option<&Self> {
        let is_it = part_name("", Some(&format!("{} {}", self.number, self.name))) == part;
        if is_it { Some(self) } else { self.during.iter().find_map(|inner| inner.find(part)) }
    }
}

impl PlannedSteps {
    /// Returns the nodes that the step named `part` (`step 3 the app answers`) acts on; empty for a lab-wide step.
    pub(crate) fn nodes_of_step(&self, part: &str) -> &[String] {
        let found = self.steps.iter().find_map(|step| step.find(part));
        found.filter(|step| step.keys.keys().any(|key| has_one_record(key))).map_or(&[], |step| &step.nodes)
    }
}
