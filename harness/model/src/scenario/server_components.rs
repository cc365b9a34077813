//! Which parts of k3s run on a node. A server runs etcd and the control plane, unless its flags disable one of them.

use support::text::yaml::{Segment, YamlError};

use super::check::Document;
use super::definition::{Role, Scenario, ScenarioNode};
use super::k3s::{FlagValue, K3sFlags, split};

/// The flag that disables etcd.
const NO_ETCD: &str = "disable-etcd";
/// The flags that disable the control plane, one per component.
const NO_CONTROL_PLANE: [&str; 3] = ["disable-apiserver", "disable-controller-manager", "disable-scheduler"];

/// Which parts of k3s run on a node, besides its kubelet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parts {
    /// The control plane. Only a node that has it serves the Kubernetes API.
    pub control_plane: bool,
    /// etcd, if the cluster uses embedded etcd.
    pub etcd: bool,
}

impl Parts {
    /// The parts of a node with this role. `is_on` returns whether a flag is set for its k3s.
    pub fn of(role: Role, is_on: impl Fn(&str) -> bool) -> Self {
        let is_server = role == Role::Server;
        Self { control_plane: is_server && !is_on(NO_CONTROL_PLANE[0]), etcd: is_server && !is_on(NO_ETCD) }
    }

    /// Whether the node runs both etcd and the control plane.
    #[must_use]
    pub fn has_all(self) -> bool {
        self.control_plane && self.etcd
    }
}

impl ScenarioNode {
    /// The parts of k3s that run on this node of a scenario.
    #[must_use]
    pub fn parts(&self, scenario: &Scenario) -> Parts {
        Parts::of(self.role, |flag| flag_value(flag, self, scenario) == Some(FlagValue::One("true".to_owned())))
    }
}

/// Whether a flag selects which parts a server runs.
pub(super) fn is_parts_flag(flag: &str) -> bool {
    flag == NO_ETCD || NO_CONTROL_PLANE.contains(&flag)
}

/// Returns a flag's effective value on a node. The last one wins, and node flags come after scenario flags.
fn flag_value(flag: &str, node: &ScenarioNode, scenario: &Scenario) -> Option<FlagValue> {
    let mut all = scenario.k3s_flags_of(node).into_iter().flat_map(K3sFlags::all);
    all.rfind(|(name, _)| *name == flag).map(|(_, value)| value)
}

/// Returns the location where a flag is set for a node.
fn flag_path(flag: &str, index: usize, scenario: &Scenario) -> Vec<Segment> {
    let node_path = vec![Segment::from("nodes"), index.into()];
    let find = |flags: K3sFlags<'_>, place: Vec<Segment>| {
        let arg = flags.args.iter().rposition(|arg| split(arg).0 == flag);
        let arg = arg.map(|arg| [Segment::from("k3s_args"), arg.into()]);
        let more = arg.or_else(|| flags.config.contains_key(flag).then(|| ["k3s_config".into(), flag.into()]));
        more.map(|more| [&place[..], &more].concat())
    };
    let own = find(scenario.nodes[index].k3s_flags(), node_path.clone());
    own.or_else(|| find(scenario.k3s_flags(), Vec::new())).unwrap_or(node_path)
}

/// Rejects servers with parts that k3s cannot run alone, and clusters that would form without etcd or a control plane.
pub(super) fn check(scenario: &Scenario, doc: Document<'_>) -> Result<(), YamlError> {
    for (index, node) in scenario.nodes.iter().enumerate() {
        let at = |flag: &str, message: String| doc.at(&flag_path(flag, index, scenario), message);
        if node.role != Role::Server {
            match node.k3s_flags().all().into_iter().find(|(flag, _)| is_parts_flag(flag)) {
                Some((flag, _)) => {
                    return Err(at(flag, format!("`{flag}` only applies to servers")).expected("`role: server`"));
                }
                None => continue,
            }
        }
        let mut off = Vec::new();
        for flag in NO_CONTROL_PLANE.into_iter().chain([NO_ETCD]) {
            match flag_value(flag, node, scenario) {
                Some(FlagValue::One(value)) if value == "true" => off.push(flag),
                Some(FlagValue::One(value)) if value == "false" => {}
                None => {}
                Some(_) => return Err(at(flag, format!("invalid value for `{flag}`")).expected("`true` or `false`")),
            }
        }
        let Some(first) = off.first() else { continue };
        if !scenario.datastore.is_etcd() {
            let message = format!("`{first}` requires embedded etcd");
            return Err(at(first, message).expected(format!("`datastore: etcd`, or no `{first}`")));
        }
        let missing: Vec<&str> = NO_CONTROL_PLANE.into_iter().filter(|flag| !off.contains(flag)).collect();
        let name = &node.name;
        if !missing.is_empty() && *first != NO_ETCD {
            let message = format!("`{name}` would run only part of the control plane, which is not supported");
            let expected = format!("`{}` as well, for an etcd-only server", missing.join("` and `"));
            return Err(at(first, message).expected(expected));
        }
        if off.len() > NO_CONTROL_PLANE.len() {
            let message = format!("`{name}` would run neither etcd nor the control plane");
            return Err(at(NO_ETCD, message).expected("only one of them disabled, or `role: agent`"));
        }
        if index == 0 && *first == NO_ETCD {
            let message = format!("`{name}` is the first server, so it must run etcd");
            return Err(at(first, message)
                .expected("this flag only on later nodes; to remove the first server, use a `k3s: leave` step"));
        }
        let serves_api = |other: &ScenarioNode| other.joins.forms_cluster() && other.parts(scenario).control_plane;
        if index == 0 && !scenario.nodes.iter().any(serves_api) {
            let message = "no server in this cluster runs the control plane".to_owned();
            return Err(at(first, message).expected("a control plane server without `joins: later`"));
        }
    }
    Ok(())
}
