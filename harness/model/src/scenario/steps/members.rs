//! Tracks the state of all nodes, and which of them are in the cluster, from step to step.
//!
//! Steps join and remove nodes sequentially, in the order they are written. So it is known before a run which nodes
//! `on: all` means at each step, and which steps cannot work.
//!
//! The nodes of a step with `on: leader` or `on: $NAME` are not known before the run. Such a step is assumed to be valid, and to
//! change nothing that would invalidate later steps. It is checked again with its actual nodes when it runs.
//!
//! A step may also delete the Node object of a machine that is down. The plan assumes that of every step that looks as if
//! it does, and a run asks the cluster. Such a machine is no member, until a step starts its k3s again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{
    Action, Down, Fault, K3sAction, K3sStep, NodeAction, NodeChange, NodeState, OnNodes, Scope, Step, Unreachable,
};
use crate::scenario::{Datastore, Joins, Parts, Role, Scenario};

/// The flag that makes a server initialize embedded etcd.
pub(super) const CLUSTER_INIT: &str = "cluster-init";

/// The machines of a lab, and which of them are in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    machines: Vec<LabMachine>,
    /// The state of each machine that a step has changed.
    states: BTreeMap<String, NodeState>,
    /// The former members whose Node objects were deleted while they were down. They still have their data.
    pub(super) deleted: BTreeSet<String>,
    /// The machines whose disks have been saved, and whether those are the disks of a member.
    pub(super) saved_disks: BTreeMap<String, bool>,
    datastore: Datastore,
}

/// A machine of a lab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabMachine {
    pub name: String,
    pub role: Role,
    /// Which parts of k3s run on it.
    pub parts: Parts,
    pub is_in: bool,
}

/// Why a step cannot run: the offending option, the problem, and what was expected.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    pub(super) option: &'static str,
    pub(super) message: String,
    pub(super) expected: &'static str,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; expected {}", self.message, self.expected)
    }
}

impl Members {
    /// The machines of a lab whose cluster has this datastore.
    pub fn new(machines: impl IntoIterator<Item = LabMachine>, datastore: &Datastore) -> Self {
        let (states, deleted, saved_disks) = Default::default();
        let machines = machines.into_iter().collect();
        Self { machines, states, deleted, saved_disks, datastore: datastore.clone() }
    }

    /// The members for steps before k3s starts. Nodes that join later are among them, because they have to be prepared,
    /// too.
    pub(super) fn before_k3s(scenario: &Scenario) -> Self {
        Self::of(scenario, |_| true)
    }

    /// The nodes of a scenario whose cluster has formed.
    pub(super) fn formed(scenario: &Scenario) -> Self {
        Self::of(scenario, Joins::forms_cluster)
    }

    fn of(scenario: &Scenario, is_in: impl Fn(Joins) -> bool) -> Self {
        let machine = |node: &crate::scenario::ScenarioNode| LabMachine {
            name: node.name.clone(),
            role: node.role,
            parts: node.parts(scenario),
            is_in: node.role.in_cluster() && is_in(node.joins),
        };
        Self::new(scenario.nodes.iter().map(machine), &scenario.datastore)
    }

    /// Whether the cluster uses embedded etcd.
    #[must_use]
    pub fn has_etcd(&self) -> bool {
        self.datastore.is_etcd()
    }

    /// How many members the cluster's embedded etcd has.
    pub(super) fn etcd_size(&self) -> usize {
        self.machines.iter().filter(|machine| self.has_etcd() && machine.is_in && machine.parts.etcd).count()
    }

    /// Whether a machine is in the cluster.
    #[must_use]
    pub fn is_in(&self, name: &str) -> bool {
        self.machines.iter().any(|machine| machine.is_in && machine.name == name)
    }

    /// The names of all machines, including those outside the cluster.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.machines.iter().map(|machine| machine.name.as_str())
    }

    /// The server that other nodes join.
    #[must_use]
    pub fn first_server(&self) -> Option<&str> {
        self.servers().next()
    }

    fn servers(&self) -> impl Iterator<Item = &str> {
        let servers = self.machines.iter().filter(|machine| machine.is_in && machine.role == Role::Server);
        servers.map(|machine| machine.name.as_str())
    }

    /// Returns the first running server with the part that an action needs: etcd for snapshots, the control plane
    /// otherwise. If all such servers are off, returns the first of them.
    fn first_server_for(&self, action: &Action) -> Option<&str> {
        let needs_etcd = action.k3s().is_some_and(K3sStep::needs_etcd);
        let has_part = |parts: Parts| if needs_etcd { parts.etcd } else { parts.control_plane };
        let mut servers = self.machines.iter().filter(|machine| machine.is_in && has_part(machine.parts));
        let first = servers.clone().find(|server| !self.is_off(server)).or_else(|| servers.next());
        first.map(|machine| machine.name.as_str())
    }

    /// Whether the cluster would still have etcd and a control plane if these machines left it.
    fn has_all_parts_without(&self, leaving: &[&LabMachine]) -> bool {
        let stays = |has: fn(Parts) -> bool| {
            self.machines.iter().any(|machine| machine.is_in && has(machine.parts) && !leaving.contains(&machine))
        };
        stays(|parts| parts.etcd) && stays(|parts| parts.control_plane)
    }

    /// Returns a step's target machines; empty if they are known only when it runs.
    #[must_use]
    pub fn targets(&self, step: &Step) -> Vec<&str> {
        let joins = matches!(&step.action, Action::K3s(k3s) if k3s.action == K3sAction::Join);
        let is_meant = |machine: &&LabMachine| match &step.on {
            OnNodes::FirstServer => self.first_server_for(&step.action) == Some(&machine.name),
            OnNodes::Named(names) => names.contains(&machine.name),
            group if step.readmits() && self.deleted.contains(&machine.name) => group.includes_role(machine.role),
            // `k3s: join` on a group means only those of its machines that are not in the cluster.
            group => group.includes_role(machine.role) && (machine.is_in != joins || !machine.role.in_cluster()),
        };
        self.machines.iter().filter(is_meant).map(|machine| machine.name.as_str()).collect()
    }

    /// Returns the machines at the other end of a partition or of a path with a smaller MTU. The step's own machines are
    /// on the same side of a partition, so they are not among its peers.
    #[must_use]
    pub fn peers(&self, step: &Step) -> Vec<&str> {
        let Action::Fault(fault) = &step.action else { return Vec::new() };
        let own = if matches!(fault, Fault::Partition { .. }) { self.targets(step) } else { Vec::new() };
        let is_peer = |machine: &&LabMachine| match fault.peers() {
            Some((_, OnNodes::Named(names))) => names.contains(&machine.name),
            Some((_, group)) => group.includes_role(machine.role),
            None => true,
        };
        let peers = self.machines.iter().filter(is_peer).map(|machine| machine.name.as_str());
        peers.filter(|peer| !own.contains(peer)).collect()
    }

    /// Whether a step needs a formed cluster.
    #[must_use]
    pub fn needs_cluster(&self, step: &Step) -> bool {
        step.action.needs_cluster(match step.on {
            OnNodes::Saved(_) | OnNodes::Etcd(_) => self.first_server().is_some(),
            _ => self.targets(step).into_iter().any(|name| self.is_in(name)),
        })
    }

    /// The roles of the cluster nodes that a step targets.
    pub(super) fn roles(&self, step: &Step) -> Vec<Role> {
        if matches!(step.on, OnNodes::Etcd(_)) {
            return vec![Role::Server];
        }
        let meant = self.targets(step);
        let has = |role: &Role| self.machines.iter().any(|one| one.role == *role && meant.contains(&one.name.as_str()));
        [Role::Server, Role::Agent].into_iter().filter(has).collect()
    }

    /// Applies a step's effect to the members. Steps under `during` are not considered.
    pub fn apply_step(&mut self, step: &Step) {
        self.readmit_targets(step);
        self.assume_deletions(step);
        let meant: Vec<String> = self.targets(step).into_iter().map(str::to_owned).collect();
        let k3s = match &step.action {
            Action::K3s(k3s) => k3s,
            // The steps under it start before the fault does.
            Action::Fault(_) if step.schedule.is_some() => return,
            Action::Node(NodeAction::Shutdown | NodeAction::Off) | Action::Fault(Fault::PowerCut) => {
                return self.change_all(&meant, NodeChange::Down(Down::Off { starts_k3s: true }));
            }
            Action::Fault(Fault::Pause) => return self.change_all(&meant, NodeChange::CutOff(Unreachable::Entirely)),
            // Any machine that was off may be on now.
            Action::Node(NodeAction::On) if matches!(step.on, OnNodes::Saved(_)) => {
                self.deleted.clone().iter().for_each(|name| self.readmit(name));
                return self.change_all(&Vec::from_iter(self.states.keys().cloned()), NodeChange::Up);
            }
            Action::Node(NodeAction::On) => return self.change_all(&meant, NodeChange::Up),
            Action::Node(NodeAction::Reboot | NodeAction::MayReboot | NodeAction::MustReboot) => return,
            Action::Node(NodeAction::Disks(_)) => return meant.iter().for_each(|name| self.change_disks(step, name)),
            Action::Fault(_) | Action::Probe(_) | Action::Repeat(_) | Action::Include(_) => return,
            Action::Wait(_) | Action::Run(_) | Action::Host(_) | Action::Files(_) | Action::Images(_) => return,
            Action::Apply(_) | Action::Delete(_) => return,
        };
        match k3s.action {
            // A node whose join is expected to fail is not in the cluster afterwards.
            K3sAction::Join if k3s.refusal.is_none() => meant.iter().for_each(|name| self.set(name, true)),
            K3sAction::Leave => meant.iter().for_each(|name| self.set(name, false)),
            // A snapshot that is restored on a machine outside the cluster makes a new cluster of this machine alone.
            K3sAction::Restore if !meant.iter().any(|name| self.is_in(name)) => {
                self.deleted.clear();
                self.machines.iter_mut().for_each(|machine| machine.is_in = meant.contains(&machine.name));
            }
            // Without a snapshot, the cluster continues without the machines that are off.
            K3sAction::Restore if k3s.from.is_none() => {
                self.deleted.clear();
                let is_off = |name: &String| self.states.get(name).is_some_and(NodeState::is_off);
                self.machines.iter_mut().for_each(|machine| machine.is_in &= !is_off(&machine.name));
            }
            K3sAction::Configure if k3s.refusal.is_none() && starts_etcd(k3s) => self.begin_etcd(),
            _ => {}
        }
    }

    /// Applies the end of a step, after those under its `during`: a fault is lifted from its `targets`.
    pub fn end_step(&mut self, step: &Step, targets: &[String]) {
        match step.action {
            Action::Fault(Fault::Pause) => self.change_all(targets, NodeChange::Reconnected(Unreachable::Entirely)),
            Action::Fault(Fault::PowerCut) => self.change_all(targets, NodeChange::Up),
            _ => return,
        }
        targets.iter().for_each(|name| self.readmit(name));
    }

    /// Assumes that a step deletes the members that are off, if it may do so.
    fn assume_deletions(&mut self, step: &Step) {
        let has_api = self.machines.iter().any(|one| one.is_in && one.parts.control_plane && !self.is_off(one));
        let off = self.states().filter(|(_, state)| state.is_off() && !state.is_paused());
        for name in Vec::from_iter(off.map(|(name, _)| name.to_owned())) {
            if has_api && self.is_in(&name) && step.may_delete_node(&name) {
                self.set_deleted(&name);
            }
        }
    }

    /// Records that the Node object of a member was deleted while it was down.
    pub fn set_deleted(&mut self, name: &str) {
        self.set(name, false);
        self.deleted.insert(name.to_owned());
    }

    /// Counts a deleted node as a member again, since its k3s is about to start with its old data.
    pub fn readmit(&mut self, name: &str) {
        if self.deleted.contains(name) {
            self.set(name, true);
        }
    }

    /// Readmits the targets of a step that treats deleted nodes as members.
    pub fn readmit_targets(&mut self, step: &Step) {
        if step.readmits() {
            let targets: Vec<String> = self.targets(step).into_iter().map(str::to_owned).collect();
            targets.iter().for_each(|name| self.readmit(name));
        }
    }

    /// The number of machines that a step works on. A restore on one server starts k3s on all nodes of the cluster.
    #[must_use]
    pub fn affected_count(&self, step: &Step) -> usize {
        match step.action.k3s() {
            Some(k3s) if k3s.action == K3sAction::Restore => self.machines.iter().filter(|one| one.is_in).count(),
            _ => self.targets(step).len(),
        }
    }

    /// Records that a machine has joined the cluster, or has left it.
    pub fn set(&mut self, name: &str, is_in: bool) {
        self.deleted.remove(name);
        self.machines.iter_mut().filter(|machine| machine.name == name).for_each(|machine| machine.is_in = is_in);
    }

    /// Records that an installer has added the nodes that join later.
    pub fn add_all(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.is_in = machine.role.in_cluster());
    }

    /// The only way in which the state of a node changes.
    pub fn change(&mut self, name: &str, change: NodeChange) {
        self.states.entry(name.to_owned()).or_default().change(change);
    }

    fn change_all(&mut self, names: &[String], change: NodeChange) {
        names.iter().for_each(|name| self.change(name, change));
    }

    #[must_use]
    pub fn state(&self, name: &str) -> NodeState {
        self.states.get(name).cloned().unwrap_or_default()
    }

    /// The nodes that steps have changed.
    pub fn states(&self) -> impl Iterator<Item = (&str, &NodeState)> {
        self.states.iter().map(|(name, state)| (name.as_str(), state))
    }

    /// The same members, with the states that the nodes have in `other`.
    #[must_use]
    pub fn with_states_of(self, other: &Self) -> Self {
        Self { states: other.states.clone(), ..self }
    }

    /// The same members, as if no step had taken one down.
    #[must_use]
    pub fn all_running(&self) -> Self {
        Self { states: BTreeMap::new(), ..self.clone() }
    }

    pub(super) fn is_off(&self, machine: &LabMachine) -> bool {
        self.state(&machine.name).is_off()
    }

    /// Records that the cluster uses embedded etcd from now on.
    pub fn begin_etcd(&mut self) {
        self.datastore = Datastore::Etcd;
    }

    /// Checks that a step can work at this point.
    pub fn check(&self, step: &Step) -> Result<(), Refusal> {
        let mut members = self.clone();
        members.readmit_targets(step);
        let checked = members.check_now(step);
        if checked.is_ok() || step.schedule.is_none() || !matches!(step.on, OnNodes::Named(_)) {
            return checked;
        }
        // A fault with `after` may name a machine that its steps switch on, or add to the cluster.
        step.during.iter().for_each(|inner| members.apply_step(inner));
        members.check_now(step)
    }

    fn check_now(&self, step: &Step) -> Result<(), Refusal> {
        let refused = |option, message: String, expected| Err(Refusal { option, message, expected });
        if self.first_server().is_none() && self.needs_cluster(step) {
            let message = format!("`{}` requires a cluster, but this scenario has none", step.verb());
            return refused(
                step.verb(),
                message,
                "a scenario with a server, or only `run`, `files`, `host`, `node` and `probe` steps, and faults",
            );
        }
        let meant: Vec<&LabMachine> = self.targets(step).into_iter().filter_map(|name| self.machine(name)).collect();
        self.check_etcd_role(step)?;
        self.check_targets(step, &meant)?;
        // An `always` step may run even though the step that switches its machines off was skipped.
        if !step.always {
            self.check_machines(step, &meant)?;
        }
        if !step.action.needs_k3s() {
            return Ok(());
        }
        let k3s = step.action.k3s();
        if let Some(helper) = meant.iter().find(|machine| !machine.role.in_cluster()) {
            return refused(
                "on",
                format!("`{}` is a helper and does not run k3s", helper.name),
                "a server or an agent",
            );
        }
        let action = k3s.map(|k3s| k3s.action);
        let outside = meant.iter().find(|machine| !machine.is_in);
        match (action, outside) {
            (Some(K3sAction::Join), _) => {
                if let Some(member) = meant.iter().find(|machine| machine.is_in) {
                    let message = format!("`{}` is already in the cluster at this step", member.name);
                    return refused("on", message, "a node with `joins: later`, or one that has left the cluster");
                }
            }
            // The k3s binary of a machine may be replaced before it joins.
            (Some(K3sAction::Upgrade), _) | (_, None) => {}
            // A snapshot may be restored on one server outside the cluster; the cluster then continues there.
            (Some(K3sAction::Restore), Some(new))
                if meant.len() == 1 && new.role == Role::Server && k3s.is_some_and(|k3s| k3s.from.is_some()) => {}
            (_, Some(outside)) => {
                let message = format!("`{}` is not in the cluster at this step", outside.name);
                return refused("on", message, "a cluster member, or `k3s: join` before this step");
            }
        }
        k3s.map_or(Ok(()), |k3s| self.check_k3s(k3s, &meant))?;
        if let Some(K3sAction::Leave | K3sAction::Rejoin) = action
            && let Some(server) = self.first_without_quorum(&meant, action == Some(K3sAction::Rejoin))
            && !step.always
        {
            let message = format!("`{server}` cannot leave: too few servers are powered on for an etcd quorum");
            return refused("on", message, "an earlier `node: on` step for more servers");
        }
        Ok(())
    }

    /// Checks that a step has machines to act on, and that none of them is paused.
    fn check_targets(&self, step: &Step, meant: &[&LabMachine]) -> Result<(), Refusal> {
        let refused = |option, message: String, expected| Err(Refusal { option, message, expected });
        let on = step.nodes_option();
        let scope = step.action.scope();
        if meant.is_empty() && !matches!(scope, Scope::Host | Scope::Switches) && !step.on.is_resolved_later() {
            let expected = "at least one node; use `helpers` for machines outside the cluster";
            return refused(on, format!("`{on}` matches no nodes at this step"), expected);
        }
        if let Some(paused) = meant.iter().find(|machine| self.state(&machine.name).is_paused())
            && (step.action.needs_machines() || matches!(step.verb(), "node" | "k3s"))
        {
            return refused(on, format!("`{}` is paused at this step", paused.name), "different nodes");
        }
        if let Some((paused, _)) = self.states().find(|(name, state)| state.is_paused() && self.is_in(name))
            && step.action.k3s().is_some_and(|k3s| k3s.action == K3sAction::Restore)
        {
            let message = format!("cluster member `{paused}` is paused at this step");
            return refused(step.verb(), message, "this step after the `node: pause` step");
        }
        let peers = if let Action::Fault(fault) = &step.action { fault.peers() } else { None };
        if peers.is_some_and(|(_, peers)| !peers.is_resolved_later()) && self.peers(step).is_empty() {
            let expected = "at least one other machine; helpers count only if they are named";
            return refused(step.verb(), format!("`{}` has no machine on the other side", step.verb()), expected);
        }
        Ok(())
    }

    /// Checks that the machines a step needs are on.
    fn check_machines(&self, step: &Step, meant: &[&LabMachine]) -> Result<(), Refusal> {
        let refused = |option, message: String, expected| Err(Refusal { option, message, expected });
        if let Some(off) = meant.iter().find(|machine| self.is_off(machine)).filter(|_| step.action.needs_machines()) {
            let message = format!("`{}` is powered off at this step", off.name);
            return refused("on", message, "an earlier `node: on` step, or different nodes");
        }
        let mut members = self.machines.iter().filter(|machine| machine.is_in);
        if step.action.needs_all_members(meant)
            && let Some(off) = members.clone().find(|member| self.is_off(member))
        {
            if self.state(&off.name).is_paused() {
                let message = format!("cluster member `{}` is paused at this step", off.name);
                return refused(step.verb(), message, "this step after the `node: pause` step");
            }
            let message = format!("cluster member `{}` is powered off at this step", off.name);
            return refused(
                step.verb(),
                message,
                "an earlier `node: on`, `k3s: leave` or `delete: node/NAME` step for it",
            );
        }
        if step.action.needs_api(meant) && members.all(|member| !member.parts.control_plane || self.is_off(member)) {
            let message = "all control plane servers are powered off at this step".to_owned();
            return refused(step.verb(), message, "an earlier `node: on` step for one of them");
        }
        Ok(())
    }

    /// Returns the first of these servers that could not leave etcd, if they leave one by one. The running members must
    /// have a quorum before and afterwards, which always holds while no server is off.
    fn first_without_quorum(&self, leaving: &[&LabMachine], comes_back: bool) -> Option<&str> {
        let is_off = |machine: &&LabMachine| self.is_off(machine);
        let servers = || self.machines.iter().filter(|machine| machine.is_in && machine.parts.etcd);
        let mut all = servers().count();
        let mut on = servers().filter(|server| !is_off(server)).count();
        if !self.has_etcd() || all == on {
            return None;
        }
        for server in servers().filter(|server| leaving.contains(server)) {
            let left_on = on - usize::from(!is_off(&server));
            if on * 2 <= all || left_on * 2 < all {
                return Some(&server.name);
            }
            if !comes_back {
                (all, on) = (all - 1, left_on);
            }
        }
        None
    }

    /// Checks that the servers and the datastore allow this k3s action.
    fn check_k3s(&self, k3s: &K3sStep, meant: &[&LabMachine]) -> Result<(), Refusal> {
        let refused = |message: &str, expected| Err(Refusal { option: "k3s", message: message.to_owned(), expected });
        let servers = self.servers().count();
        let all = meant.len();
        let machines = meant;
        let meant = meant.iter().filter(|machine| machine.role == Role::Server).count();
        match k3s.action {
            K3sAction::Snapshot | K3sAction::Restore if !self.has_etcd() => {
                refused("snapshots require embedded etcd, but this cluster uses another datastore", "`datastore: etcd`")
            }
            K3sAction::Rejoin if meant > 0 && (servers == 1 || !self.has_etcd()) => refused(
                "a server can only rejoin a cluster with embedded etcd and at least two servers",
                "two servers with `datastore: etcd`, or `on: agents`",
            ),
            K3sAction::Snapshot | K3sAction::Restore if all > 0 && !machines.iter().any(|one| one.parts.etcd) => {
                refused("none of the target nodes runs etcd", "`on` to include a server that runs etcd")
            }
            K3sAction::Restore if machines.iter().any(|one| !one.is_in && !one.parts.has_all()) => refused(
                "restoring a snapshot to a new cluster requires a server with both etcd and the control plane",
                "`on` to name such a server",
            ),
            K3sAction::Rejoin if !machines.iter().all(|one| self.has_all_parts_without(&[one])) => refused(
                "the cluster would lose etcd or its control plane while this server rejoins",
                "another server that runs the same components",
            ),
            K3sAction::Configure if k3s.refusal.is_none() && k3s.config.contains_key(CLUSTER_INIT) => {
                match (self.has_etcd(), starts_etcd(k3s) && meant == all) {
                    (true, _) => refused("the cluster already uses etcd", "a cluster on SQLite"),
                    (_, false) => refused(
                        "migrating to embedded etcd requires `cluster-init: true`, on the server only",
                        "`on: servers`",
                    ),
                    _ => Ok(()),
                }
            }
            K3sAction::Join if meant > 0 && self.datastore == Datastore::Sqlite => refused(
                "SQLite supports only one server",
                "agents, or `k3s: configure` with `cluster-init: true` before this step",
            ),
            K3sAction::Leave if meant == servers => {
                refused("the last server cannot leave the cluster", "at least one remaining server")
            }
            K3sAction::Leave if !self.has_all_parts_without(machines) => refused(
                "the remaining servers would have no etcd or no control plane",
                "a remaining server that runs the same components",
            ),
            _ => Ok(()),
        }
    }

    pub(super) fn machine(&self, name: &str) -> Option<&LabMachine> {
        self.machines.iter().find(|machine| machine.name == name)
    }
}

/// Whether these flags migrate k3s from SQLite to embedded etcd.
#[must_use]
pub fn starts_etcd(k3s: &K3sStep) -> bool {
    k3s.config.get(CLUSTER_INIT).is_some_and(|value| value.all() == ["true"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_booting_a_member_needs_the_cluster() {
        let machine = |name: &str, role, is_in| LabMachine {
            name: name.to_owned(),
            role,
            parts: Parts::of(role, |_| false),
            is_in,
        };
        let machines = [
            machine("server-1", Role::Server, true),
            machine("agent-1", Role::Agent, false),
            machine("web", Role::Helper, false),
        ];
        let members = Members::new(machines, &Datastore::Etcd);
        for (step, needs) in [
            (r#"{"node": "reboot", "on": "server-1"}"#, true),
            (r#"{"node": "on", "on": "server-1"}"#, true),
            (r#"{"node": "off", "on": "server-1"}"#, false),
            (r#"{"node": "reboot", "on": "agent-1"}"#, false),
            (r#"{"node": "reboot", "on": "web"}"#, false),
            (r#"{"run": "true", "on": "server-1"}"#, false),
            (r#"{"wait": "cluster"}"#, true),
        ] {
            assert_eq!(members.needs_cluster(&serde_json::from_str(step).unwrap()), needs, "{step}");
        }
    }
}
