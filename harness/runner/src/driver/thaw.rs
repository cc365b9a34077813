//! Resumes a frozen lab, and keeps it for a while.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use images::registry::RegistryMirror;
use kvm::{Accel, Arch, Calibration, Supervisor};
use model::plan::Plan;
use record::error::CommandError;
use record::event::{EventSink, Next};
use record::exit::Blame;
use verdict::{Catalogue, Classifier};

use super::Runner;
use super::frozen_lab::{self, FrozenLab};
use super::keep::{self, ForegroundLink};
use super::open_run::SHOW_MAX;
use super::session::Session;
use super::started_lab::StartedLab;
use crate::output::deliver;
use crate::runtime::block_on;
use crate::signals::Signals;

pub struct ThawRequest {
    /// The user's own mirrors of container registries.
    pub mirrors: Vec<RegistryMirror>,
    /// The private addresses that nodes with the internet may reach.
    pub allowed: Vec<lab::uplink::AllowedRange>,
    /// How long to wait for other labs to free capacity.
    pub wait_for_host: Duration,
    pub keep_for: Duration,
    pub catalogue: Catalogue,
}

impl Runner {
    /// Resumes a frozen lab, and returns when it has ended. This process must be an owner: see [`keep`].
    pub fn thaw(&self, frozen: FrozenLab, request: &ThawRequest) -> Result<(), CommandError> {
        block_on(thaw(self, frozen, request))
    }
}

async fn thaw(runner: &Runner, mut frozen: FrozenLab, request: &ThawRequest) -> Result<(), CommandError> {
    let (session, mut events) = Session::open(runner)?;
    let foreground = ForegroundLink::take(&session)?;
    let dirs = session.claim_folders().await?;
    let plan = frozen.plan(dirs.id(), dirs.disks(), dirs.sockets());
    let speed = measure(&plan, &session.supervisor).await?;
    frozen.set_speed(&speed);
    let plan = plan.on_host(&speed).wait_for_host(request.wait_for_host).for_clients();
    let record = session.lab_records(dirs.disks(), "thawed", &plan).await?;
    let written = record.write_json("plan.json", &plan.redacted_json()).await;
    written.map_err(|error| CommandError::new(Blame::Environment, "failed to write the plan", &error))?;
    // Install the signal handlers only now: nothing would act on a signal earlier. The next run removes what an earlier
    // signal leaves behind.
    let listener = session.handle_signals(Signals::open()?, |_, _| async {});
    let (show, to_show) = EventSink::new();
    let delivered = tokio::spawn(deliver(to_show, runner.output.reporter(), None));
    let opened = StartedLab::open(&session, &record, plan, dirs, Classifier::new(&request.catalogue)).await;
    let mut thawing = pin!(frozen_lab::thaw(frozen, opened, request));
    let thawed = loop {
        tokio::select! {
            biased;
            Some(event) = events.recv() => show.pass(event),
            thawed = &mut thawing => break thawed,
        }
    };
    while let Next::Event(event) = events.try_next() {
        show.pass(*event);
    }
    // Delivery ends once its last sender is dropped. The lab holds a sender for as long as it lives, so its events are
    // forwarded through `show`.
    drop(show);
    let _ = tokio::time::timeout(SHOW_MAX, delivered).await;
    let (lab, steps) = thawed?;
    let until_stopped = Signals::open()?;
    // A signal that arrives after the last VM has resumed aborts no wait, so check for it here. A second signal still
    // exits immediately.
    if let Some(interrupted) = session.guard.interrupted_failure() {
        drop(lab.teardown().await);
        return Err(interrupted.into());
    }
    listener.abort();
    keep::hold((lab, steps), foreground, request.keep_for, until_stopped, || runner.output.on_lab_thawed(), 0).await
}

/// How fast the plan's guests run on this host.
async fn measure(plan: &Plan, supervisor: &Supervisor) -> Result<Calibration, CommandError> {
    let kinds: BTreeMap<Arch, Accel> = plan.nodes.iter().map(|node| (node.vm.arch, node.vm.accel)).collect();
    let mut speeds = Vec::new();
    for (arch, accel) in kinds {
        speeds.push(kvm::calibrate(arch, accel, supervisor).await.map_err(|error| calibration_error(&error, arch))?);
    }
    let no_nodes = || CommandError::plain(Blame::Configuration, "invalid frozen lab: it has no machines");
    speeds.into_iter().reduce(Calibration::slower).ok_or_else(no_nodes)
}

/// The acceleration was fixed when the lab was frozen, so there is no fallback.
fn calibration_error(error: &kvm::Error, arch: Arch) -> CommandError {
    let hint = "the lab was frozen under KVM and needs KVM to resume; labs frozen with --accel tcg resume anywhere";
    super::planning::calibration_error(error, arch, hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_without_kvm_gets_a_hint() {
        let hint = |accel| {
            calibration_error(&kvm::Error::Calibration { accel, what: "QEMU exited 1".to_owned() }, Arch::HOST).hint
        };
        assert!(hint(Accel::Kvm).unwrap().contains("was frozen under KVM"));
        assert_eq!(hint(Accel::Tcg), None);
    }
}
