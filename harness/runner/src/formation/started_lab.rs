//! A lab that a run has started: it is kept for a while after the run, or taken down at once.

use std::collections::BTreeMap;
use std::time::Duration;

use camino::Utf8Path;
use kvm::Supervisor;

use guest::Guest;
use images::FrozenCluster;
use lab::ledger::Ticket;
use lab::{Lab, LabDirs};

use crate::formation::frozen_lab::Freezer;
use crate::formation::registries::LabMirror;

/// Everything a run has started and not yet ended.
pub struct StartedLab {
    pub(super) lab: Lab,
    pub(super) guests: BTreeMap<String, Guest>,
    pub(super) supervisor: Supervisor,
    pub(super) dirs: LabDirs,
    /// The lab's share of this host, claimed for as long as the lab exists.
    pub(super) ticket: Option<Ticket>,
    /// Can freeze the lab; `None` if the run never got as far as starting VMs.
    pub(super) freezer: Option<Freezer>,
    /// The frozen cluster whose RAM the VMs share. It stays in the store for as long as this value lives.
    #[expect(dead_code, reason = "held for its lease")]
    pub(super) shared_ram: Option<FrozenCluster>,
    /// The registry mirror, if the plan lists registries.
    pub(super) mirror: Option<LabMirror>,
}

impl StartedLab {
    /// The lab's id.
    #[must_use]
    pub fn id(&self) -> &str {
        self.dirs.id()
    }

    /// The lab's folder.
    #[must_use]
    pub fn dir(&self) -> &Utf8Path {
        self.dirs.disks()
    }

    /// The supervisor that owns the lab's processes.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Ends the run's own connections to the guests, once the run has no use for them.
    pub async fn disconnect(&mut self) {
        for guest in std::mem::take(&mut self.guests).into_values() {
            // A hanging guest must not delay its own shutdown.
            let _ = tokio::time::timeout(Duration::from_millis(500), guest.disconnect()).await;
        }
    }

    /// Writes the VMs to disk for `harness thaw`, under `name` or else the lab's current name. Returns the name used.
    /// The VMs stay paused. `on_wait` is called with the reason if this has to wait first.
    ///
    /// # Errors
    /// Returns the reason on failure. The VMs that were running are then resumed.
    pub async fn freeze(&self, name: Option<&str>, on_wait: &impl Fn(&str)) -> Result<String, String> {
        let freezer = self.freezer.as_ref().ok_or("its run has started no machine")?;
        let name = name.unwrap_or(freezer.name());
        freezer.freeze(name, &self.lab, self.dir(), on_wait).await.map(|()| name.to_owned())
    }

    /// Where the lab's sockets are.
    #[must_use]
    pub fn sockets(&self) -> &Utf8Path {
        self.dirs.sockets()
    }

    /// Completes when all VMs of the lab have exited, so that nothing is left to inspect.
    pub async fn wait_all_exited(&self) {
        self.lab.wait_all_exited().await;
    }
}
