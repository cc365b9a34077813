//! Steps: what a scenario does with its cluster once it has formed.
//!
//! A step is one verb with its argument (`wait: deployment/app`), plus options (`for: Available`). [`StepText`] is the
//! step as written, with every option in one type so that errors have a line number. [`Step`] is the validated step: a
//! verb with the options that belong to it.
//!
//! ARCHITECTURE.md says how to add a verb.

mod action;
mod check_faults;
mod delete_target;
mod deleted_nodes;
mod disks;
mod etcd_targets;
mod fault;
mod kustomization;
mod manifests;
mod members;
mod node_state;
mod probe;
mod read;
mod read_k3s;
mod repeat;
mod saved_values;
mod schedule;
mod slow;
mod step_files;
mod syntax;
mod variables;
mod verbs;

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};

pub use action::{
    Action, Condition, DiskChange, EtcdRole, ExpectedOutput, Host, K3sAction, K3sStep, NodeAction, Object, ObjectWait,
    OnNodes, ProgramOptions, Removal, RunStep, WaitTarget, standard_path,
};
pub use delete_target::resembles_built_in_kind;
pub use disks::NodeDisks;
pub use fault::{Direction, DiskAction, DiskRequests, Fault, FrameKind, KillTarget, SwitchAction, UplinkAction};
pub use kustomization::Kustomization;
pub use manifests::{MANIFEST_MAX_BYTES, Manifest, ManifestError, ManifestSource};
pub use members::{LabMachine, Members, Refusal, starts_etcd};
pub use node_state::{Down, NodeChange, NodeState, Unreachable};
pub use probe::Probe;
pub(super) use read::{INSTEAD_OF_TIME, NO_TIME};
pub use repeat::Repeat;
pub use saved_values::{UnusableValue, VariableUse};
pub use schedule::Schedule;
pub use slow::Slow;
pub use step_files::{LiveLab, STEPS_MAX};
pub(super) use step_files::{check, load};
pub use syntax::{NodeArgument, StepText, StringOrList};
pub(crate) use variables::{Syntax, has_variable, masked};
pub(crate) use verbs::Scope;
pub use verbs::has_one_record;

use crate::scenario::{Role, ScenarioNode, Wait};
use verbs::VERBS;

const DURING_MAX: usize = 32;
/// How many steps with `during` can be nested.
const DEPTH_MAX: usize = 4;

/// A validated step, ready to run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "StepText", into = "StepText")]
pub struct Step {
    /// Its name in output and reports.
    pub name: String,
    /// Whether it also runs after a failure.
    pub always: bool,
    /// How long it may take on hardware; `None` for the verb's default.
    pub within: Option<Wait>,
    pub on: OnNodes,
    pub action: Action,
    /// When its fault comes and how long it lasts, unless it lasts for as long as the steps under `during`.
    pub schedule: Option<Schedule>,
    /// The steps that run while this one is in effect.
    pub during: Vec<Step>,
    /// The folder against which its manifest paths are resolved. Set when the scenario is loaded.
    pub folder: Utf8PathBuf,
    text: Box<StepText>,
}

impl Step {
    #[must_use]
    pub fn verb(&self) -> &'static str {
        self.action.verb()
    }

    /// The step as it was written.
    #[must_use]
    pub fn text(&self) -> &StepText {
        &self.text
    }

    /// How many boots of each of its nodes may fail, if it counts them.
    #[must_use]
    pub fn failed_boots_max(&self) -> Option<u32> {
        self.text.failed_boots.or((self.action == Action::Node(NodeAction::MustReboot)).then_some(0))
    }

    /// Iterates over this step and the steps under its `during`.
    pub fn with_inner(&self) -> Box<dyn Iterator<Item = &Self> + '_> {
        Box::new(std::iter::once(self).chain(self.during.iter().flat_map(Self::with_inner)))
    }

    /// Whether a node is among its targets, or may be when it runs.
    pub(crate) fn may_target(&self, node: &ScenarioNode) -> bool {
        match &self.on {
            OnNodes::Named(names) => names.contains(&node.name),
            OnNodes::FirstServer | OnNodes::Saved(_) => true,
            OnNodes::Etcd(role) => node.role == Role::Server || node.name == role.as_str(),
            group => group.includes_role(node.role),
        }
    }

    /// The key under which its nodes are written.
    fn nodes_option(&self) -> &'static str {
        if self.text.partition.is_some() { "partition" } else { "on" }
    }

    /// How many levels of `during` it has.
    fn depth(&self) -> usize {
        self.during.iter().map(|inner| 1 + inner.depth()).max().unwrap_or(0)
    }

    /// Marks the step to also run after a failure, if `always` is set.
    fn always(mut self, always: bool) -> Self {
        self.always |= always;
        self.text.always = self.always;
        self
    }

    /// Iterates mutably over the actions of this step and of the steps under its `during`.
    pub fn actions_mut(&mut self) -> Box<dyn Iterator<Item = &mut Action> + '_> {
        Box::new(std::iter::once(&mut self.action).chain(self.during.iter_mut().flat_map(Self::actions_mut)))
    }
}

impl From<Step> for StepText {
    fn from(step: Step) -> Self {
        *step.text
    }
}

impl TryFrom<StepText> for Step {
    type Error = String;

    fn try_from(text: StepText) -> Result<Self, String> {
        let verb = text.verb()?;
        text.check_options(verb)?;
        let action = Action::read(&text)?;
        assert_eq!(action.verb(), verb.name);
        text.during.iter().try_for_each(|during| check_during(verb.name, during))?;
        let on = match text.partition.as_ref().or(text.on.as_ref()) {
            _ if action.scope() == Scope::Switches => OnNodes::Named(Vec::new()),
            Some(nodes) => OnNodes::read(nodes),
            None => action.default_nodes(),
        };
        saved_values::check(&action, &on)?;
        Ok(Self {
            name: text.name.clone().unwrap_or_else(|| text.title(verb)),
            always: text.always,
            within: text.within,
            on,
            schedule: Schedule::read(&text, &action)?,
            action,
            during: text.during.clone().unwrap_or_default(),
            folder: Utf8PathBuf::new(),
            text: Box::new(text),
        })
    }
}

fn check_during(verb: &str, during: &[Step]) -> Result<(), String> {
    if during.is_empty() || during.len() > DURING_MAX {
        return Err(format!("`{verb}` needs 1 to {DURING_MAX} steps under `during`"));
    }
    if during.iter().any(|step| step.depth() >= DEPTH_MAX) {
        return Err(format!("`during` is nested too deeply, expected at most {DEPTH_MAX} levels"));
    }
    if during.iter().any(|step| step.always) {
        return Err(format!("`always` is not allowed under `during`; set it on the `{verb}` step"));
    }
    Ok(())
}

impl schemars::JsonSchema for Step {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Step".into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        syntax::schema(generator, VERBS)
    }
}

#[cfg(test)]
mod tests;
