//! Lets guests power themselves off. Their QEMU then stays, so that they can be switched on again.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvm::Vm;
use record::failure::Failure;
use serde_json::json;
use tokio::sync::watch;

use crate::qemu_failure;

/// The nodes that may power off, each with whether it has done so and nothing has handled that yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct PowerOffs(watch::Sender<BTreeMap<String, bool>>);

impl PowerOffs {
    /// Allows a guest to power off. Returns `None` if that is allowed already.
    pub(crate) async fn allow(&self, vm: &Arc<Vm>) -> Result<Option<AllowedPowerOff>, Failure> {
        if self.0.borrow().contains_key(vm.name()) {
            return Ok(None);
        }
        // This is not undone: a later power-off raises the alarm whether or not QEMU exits.
        let set = vm.execute("set-action", json!({ "shutdown": "pause" })).await;
        set.map_err(|error| qemu_failure("prepare the shutdown of", vm.name(), &error))?;
        self.0.send_modify(|nodes| {
            nodes.insert(vm.name().to_owned(), false);
        });
        Ok(Some(AllowedPowerOff { all: self.clone(), node: vm.name().to_owned() }))
    }

    /// Notes that a guest has powered off. Returns whether it was allowed to.
    pub(crate) fn note(&self, node: &str) -> bool {
        self.set_pending(node, true)
    }

    fn set_pending(&self, node: &str, is_pending: bool) -> bool {
        self.0.send_if_modified(|nodes| nodes.get_mut(node).map(|pending| *pending = is_pending).is_some())
    }
}

/// Allows a guest to power off for as long as this value lives.
#[derive(Debug)]
pub struct AllowedPowerOff {
    all: PowerOffs,
    node: String,
}

impl AllowedPowerOff {
    #[must_use]
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Whether the guest has powered off since the last call of [`Self::set_handled`].
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.all.0.borrow().get(&self.node) == Some(&true)
    }

    /// Waits until [`Self::is_pending`]. Cancel-safe.
    pub async fn until_pending(&self) {
        let mut changes = self.all.0.subscribe();
        // This value has a sender, so the channel cannot close.
        let _ = changes.wait_for(|nodes| nodes.get(&self.node) == Some(&true)).await;
    }

    pub fn set_handled(&self) {
        self.all.set_pending(&self.node, false);
    }
}

impl Drop for AllowedPowerOff {
    fn drop(&mut self) {
        self.all.0.send_modify(|nodes| {
            nodes.remove(&self.node);
        });
    }
}
