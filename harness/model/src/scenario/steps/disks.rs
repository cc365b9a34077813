//! The rules for steps that make disks fail, or that replace, save and restore them.

use machine::Bus;

use super::{Action, DiskChange, Fault, Members, NodeAction, OnNodes, Refusal, Step, StringOrList};
use crate::contract::{ROOT_SERIAL, extra_serial};
use crate::scenario::{Scenario, ScenarioNode};

/// The disks that a machine has.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeDisks {
    pub root_bus: Bus,
    /// How many there are besides the root disk.
    pub extra: usize,
}

impl NodeDisks {
    pub(super) fn of(scenario: &Scenario, node: &ScenarioNode) -> Self {
        let root_bus = scenario.image_of(node).own().map_or(Bus::Virtio, |image| image.bus);
        Self { root_bus, extra: node.extra_disks_mib.len() }
    }
}

impl Step {
    /// The serials of the disks of a node that it acts on.
    ///
    /// # Errors
    /// It names no disk, one that the machine does not have, or one that cannot take its fault.
    pub fn disks(&self, node: &str, has: NodeDisks) -> Result<Vec<String>, Refusal> {
        let mut disks = vec![ROOT_SERIAL.to_owned()];
        disks.extend((1..=has.extra).map(extra_serial));
        if let Some(StringOrList(named)) = &self.text.disks {
            let expected = "`root`, or `extra-1` and so on for the node's `extra_disks_mib`";
            let refused = |message| Err(Refusal { option: "disks", message, expected });
            if named.is_empty() {
                return refused("`disks` is empty".to_owned());
            }
            if let Some(unknown) = named.iter().find(|name| !disks.contains(name)) {
                return refused(format!("`{node}` has no disk `{unknown}`"));
            }
            disks.retain(|disk| named.contains(disk));
        }

        // When the guest resets the controller, QEMU waits for the held requests, and answers no command meanwhile.
        let would_block = matches!(has.root_bus, Bus::Sata | Bus::Nvme) && disks.iter().any(|disk| disk == ROOT_SERIAL);
        if would_block && self.action == Action::Fault(Fault::DiskHang) {
            let message =
                format!("QEMU cannot let the root disk of `{node}` hang with `bus: {}`", has.root_bus.as_str());
            return Err(Refusal { option: "disk", message, expected: "`bus: scsi` or `bus: virtio`" });
        }
        Ok(disks)
    }

    /// Whether it replaces the disk that its machines boot from.
    #[must_use]
    pub fn replaces_root(&self) -> bool {
        let has_root = self.text.disks.as_ref().is_none_or(|named| named.0.iter().any(|name| name == ROOT_SERIAL));
        self.disk_change() == Some(DiskChange::Replace) && has_root
    }

    pub(super) fn disk_change(&self) -> Option<DiskChange> {
        if let Action::Node(NodeAction::Disks(change)) = self.action { Some(change) } else { None }
    }

    fn slows_disks(&self) -> bool {
        matches!(self.action, Action::Fault(Fault::SlowDisk { .. }))
    }

    /// Whether it changes how QEMU serves a machine's disks, or needs that to be unchanged.
    fn uses_disks(&self) -> bool {
        let fails = matches!(self.action, Action::Fault(Fault::DiskErrors(_) | Fault::DiskHang));
        fails || self.slows_disks() || self.disk_change().is_some()
    }

    /// Checks that no step in `inner` acts on disks that this fault has changed. Only `slow: disk` adds up.
    pub(super) fn check_nested_disks(&self, inner: &Self) -> Result<(), Refusal> {
        let may_share_node = |other: &Self| match (&self.on, &other.on) {
            (OnNodes::Named(own), OnNodes::Named(others)) => own.iter().any(|name| others.contains(name)),
            _ => true,
        };
        let adds_up = |other: &Self| self.slows_disks() && other.slows_disks();
        let conflicts = |other: &Self| other.uses_disks() && !adds_up(other) && may_share_node(other);
        if !self.uses_disks() || !inner.with_inner().any(conflicts) {
            return Ok(());
        }
        let message = format!("a step acts on disks that `{}` is already changing", self.name);
        Err(Refusal { option: inner.verb(), message, expected: "that step after the fault, or other nodes by name" })
    }
}

impl Members {
    /// Checks that a step can replace, save or restore disks, if it does.
    pub fn check_disk_change(&self, step: &Step) -> Result<(), Refusal> {
        let Some(change) = step.disk_change() else { return Ok(()) };
        let refused = |message: String, expected| Err(Refusal { option: "on", message, expected });
        let mut afterwards = self.clone();
        for name in self.targets(step) {
            if self.machine(name).is_some_and(|machine| !self.is_off(machine)) {
                let message = format!("`{name}` is powered on at this step");
                return refused(message, "an earlier `node: off` or `node: shutdown` step");
            }
            if change == DiskChange::Restore && !self.saved_disks.contains_key(name) {
                return refused(
                    format!("the disks of `{name}` have not been saved"),
                    "an earlier `node: save-disks` step",
                );
            }
            afterwards.change_disks(step, name);
        }
        if self.first_server().is_some() && afterwards.first_server().is_none() {
            return refused("the cluster would lose its last server".to_owned(), "a server that keeps its root disk");
        }
        Ok(())
    }

    /// Applies a step that replaces, saves or restores the disks of a machine. What is on them makes it a member.
    pub fn change_disks(&mut self, step: &Step, name: &str) {
        match step.disk_change() {
            Some(DiskChange::Replace) if step.replaces_root() => self.set(name, false),
            Some(DiskChange::Save) => {
                let is_member = self.is_in(name) || self.deleted.contains(name);
                self.saved_disks.insert(name.to_owned(), is_member);
            }
            Some(DiskChange::Restore) => self.set(name, self.saved_disks.get(name) == Some(&true)),
            Some(DiskChange::Replace) | None => {}
        }
    }
}
