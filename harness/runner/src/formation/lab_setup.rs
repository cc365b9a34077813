//! What every lab needs before anything of it is started.

use std::time::Duration;

use images::registry::RegistryMirror;
use kvm::Supervisor;
use lab::evidence::EvidencePump;
use lab::ledger::Admission;
use lab::load_sampler::{HOST_MAX_BYTES, HostSampler};
use lab::{AlarmBell, Guard, Lab, LabDirs, OwnedTools, inventory};
use model::plan::Plan;
use record::blocking::blocking;
use record::event::EventSink;
use record::{Folders, RunDir};
use verdict::Classifier;

use crate::formation::context::Context;

/// Timeout for writing the record of a lab that has no VMs yet.
const ANNOUNCED_MAX: Duration = Duration::from_secs(3);

/// What a lab needs before it can be started.
pub struct LabSetup {
    /// The plan.
    pub plan: Plan,
    /// The harness's folders for state, cache and sockets.
    pub folders: Folders,
    /// The lab's own folders.
    pub dirs: LabDirs,
    /// Where records go.
    pub record: RunDir,
    /// Starts and ends processes.
    pub supervisor: Supervisor,
    /// Raises the alarm.
    pub bell: AlarmBell,
    /// Ends waits when the alarm is raised.
    pub guard: Guard,
    /// Where events go.
    pub sink: EventSink,
    /// Classifies evidence while it happens.
    pub classifier: Classifier,
    /// Admits the lab to this machine.
    pub admission: Admission,
    /// The user's own mirrors of container registries.
    pub mirrors: Vec<RegistryMirror>,
}

/// A lab of which nothing is started yet.
pub(super) struct NewLab {
    pub(super) cx: Context,
    pub(super) lab: Lab,
    pub(super) pump: EvidencePump,
    pub(super) tools: OwnedTools,
    pub(super) folders: Folders,
    pub(super) dirs: LabDirs,
    pub(super) supervisor: Supervisor,
    pub(super) admission: Admission,
    pub(super) mirrors: Vec<RegistryMirror>,
}

impl LabSetup {
    /// Makes the lab visible to `harness ps` and `harness stop` early, since starting the first VM may take long.
    pub async fn announce(&self) {
        let (folder, plan, run_dir) = (self.dirs.disks().to_owned(), self.plan.clone(), self.record.path().to_owned());
        let announced = async { Ok(blocking(move || inventory::announce(&folder, &plan, &run_dir)).await) };
        // On failure the run continues, and warns later when it adds its VMs to the inventory.
        let _ = self.guard.race("the lab's record", ANNOUNCED_MAX, announced).await;
    }

    /// Starts to record the lab's evidence.
    pub(super) fn begin(self) -> NewLab {
        let Self { plan, folders, dirs, record, supervisor, bell, guard, sink, classifier, admission, mirrors } = self;
        let sampler = HostSampler::new(record.json_log("host.ndjson", HOST_MAX_BYTES));
        let pump = EvidencePump::new(classifier, sampler, bell.clone(), sink.clone(), record.clone());
        let cx = Context::new(plan, sink.clone(), guard, record, pump.recorder());
        let lab = Lab::new(supervisor.clone(), bell, sink, pump.recorder());
        NewLab {
            cx,
            lab,
            pump,
            tools: OwnedTools::new(supervisor.clone()),
            folders,
            dirs,
            supervisor,
            admission,
            mirrors,
        }
    }
}
