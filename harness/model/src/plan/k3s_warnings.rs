//! Warns of k3s flags that have no effect, or that are likely to keep the cluster from working.

use std::collections::BTreeSet;

use k3s::flags::{is_list, is_switch};
use k3s::pitfalls::{SAME_ON_SERVERS, named_file, problem};
use k3s::registries::FILE_FLAG;

use super::NodePlan;
use crate::scenario::steps::Action;
use crate::scenario::{Role, Scenario, Step};

/// `recipe_files` are the paths that the recipe of the servers and agents writes.
pub(super) fn warnings(scenario: &Scenario, nodes: &[NodePlan], recipe_files: &BTreeSet<String>) -> Vec<String> {
    let members: Vec<&NodePlan> = nodes.iter().filter(|node| node.role.in_cluster()).collect();
    let mut found = BTreeSet::new();
    for node in &members {
        let of_value = |(flag, value)| Some(format!("`{flag}: {value}`: {}", problem(flag, value)?));
        found.extend(node.k3s_flags().filter_map(of_value));
        let is_missing =
            |path: &str| !recipe_files.iter().any(|file| is_at(file, path)) && !may_provide(scenario, node, path);
        let missing = node.named_files(!scenario.registries.is_empty()).filter(|(_, path)| is_missing(path));
        found.extend(missing.map(|(key, path)| {
            format!("`{key}` names {path}, which is not among the files of the scenario, the recipe or `before_k3s`")
        }));
    }
    let servers: Vec<&NodePlan> = members.iter().copied().filter(|node| node.role == Role::Server).collect();
    found.extend(SAME_ON_SERVERS.into_iter().filter_map(|flag| difference(flag, &servers)));
    let repels = |(flag, taint): (&str, &str)| {
        flag == "node-taint" && [":NoSchedule", ":NoExecute"].iter().any(|effect| taint.contains(effect))
    };
    if !members.is_empty() && members.iter().all(|node| node.k3s_flags().any(repels)) {
        let hint = "to taint only the servers, use `k3s_server_config`";
        found.insert(format!("every node has a `node-taint`, so only pods that tolerate it can run; {hint}"));
    }
    withheld(scenario).into_iter().chain(found).collect()
}

impl NodePlan {
    /// The files and folders that its k3s needs, each with the key that names it. A lab that `has_mirror` writes the
    /// node's `registries.yaml` itself.
    pub fn named_files(&self, has_mirror: bool) -> impl Iterator<Item = (String, &str)> {
        let counts = move |(flag, value): &(&str, &str)| {
            (is_list(flag) || self.k3s_value(flag) == Some(value)) && !(has_mirror && *flag == FILE_FLAG)
        };
        self.k3s_flags().filter(counts).filter_map(|(flag, value)| named_file(flag, value))
    }
}

/// Whether a file is at `path`, or in that folder.
fn is_at(file: &str, path: &str) -> bool {
    camino::Utf8Path::new(file).starts_with(path)
}

/// Whether a node has a file from the scenario, or may have it from its own image or a script.
fn may_provide(scenario: &Scenario, node: &NodePlan, path: &str) -> bool {
    let may_write = |step: &Step| match &step.action {
        Action::Files(files) => files.iter().any(|file| is_at(&file.path, path)),
        _ => true,
    };
    node.own_image.is_some()
        || node.files.iter().any(|file| is_at(&file.path, path))
        || scenario.before_k3s.iter().any(may_write)
}

/// A warning if the servers differ in a flag in which they must not.
fn difference(flag: &str, servers: &[&NodePlan]) -> Option<String> {
    let value = |node: &NodePlan| {
        let values = node.k3s_flags().filter(|(name, _)| *name == flag).map(|(_, value)| value);
        let unset = if is_switch(flag) == Some(true) { "false" } else { "no value" };
        Some(values.collect::<Vec<_>>().join(",")).filter(|all| !all.is_empty()).unwrap_or_else(|| unset.to_owned())
    };
    let (first, rest) = servers.split_first()?;
    let other = rest.iter().find(|other| value(other) != value(first))?;
    let [first, other] = [first, other].map(|node| format!("{} has {}", node.name, value(node)));
    Some(format!("`{flag}` must be the same on all servers, or one fails to join: {first}, and {other}"))
}

/// Warnings about the scenario's flags that k3s does not get.
fn withheld(scenario: &Scenario) -> Vec<String> {
    let quoted = |names: BTreeSet<&str>| names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    let origins: Vec<_> = scenario.k3s_flags_by_place().map(|(flags, ..)| flags.origin).collect();
    let mut warnings = Vec::new();
    let replaced = quoted(origins.iter().flat_map(|origin| &origin.replaced).map(String::as_str).collect());
    if !replaced.is_empty() {
        warnings.push(format!("the lab replaces these settings of `k3s_config` with its own: {replaced}"));
    }
    if origins.iter().any(|origin| origin.is_disable_ignored) {
        warnings.push("ignoring `disable` in `k3s_config`: the scenario has its own `disable`".to_owned());
    }
    // A flag that only one command has is left out on the other, as k3s does with a file.
    let flags = scenario.k3s_flags().all();
    let unknown = quoted(flags.iter().map(|(flag, _)| *flag).filter(|flag| is_switch(flag).is_none()).collect());
    if !unknown.is_empty() && scenario.nodes.iter().any(|node| node.role == Role::Agent) {
        warnings.push(format!("not passing {unknown} to agents: not known to be supported by `k3s agent`"));
    }
    warnings
}
