//! The formation: carries out one run from preflight to teardown. Each phase has its own file in this folder.

pub mod abandoned_leases;
mod boot;
pub mod cluster_access;
mod collect;
pub mod context;
mod form;
mod frozen_compatibility;
mod frozen_files;
mod frozen_lab;
mod identify;
pub mod image;
mod join;
pub mod judge;
pub mod k3s_unit;
pub mod kubelet_report;
mod kubelet_restart;
mod lab_setup;
pub mod members;
mod network;
mod network_repair;
mod partial_result;
pub mod preflight;
pub mod prewarm;
mod primary;
mod progress;
mod ready_nodes;
pub mod registries;
mod sanitize;
mod settle;
mod ssh_keys;
mod started_lab;
mod teardown;
mod verify;
pub mod wait_cluster;
mod warm_start;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use boot::{Disks, Seeds};
use camino::Utf8PathBuf;
use context::Context;
use futures::future::join_all;
use guest::Guest;
use images::k3s::K3sBinary;
use images::recipe::Recipe;
use images::store::{Image, Store};
use judge::EndedRun;
use kvm::Vm;
use lab::Lab;
use lab::dhcp::Leases;
use lab::evidence::{EvidencePump, EvidenceSoFar};
use lab::ledger::Admission;
use model::plan::{NodePlan, Phase};
use model::scenario::WarmStart;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use record::{Folders, RecordError};
use registries::LabMirror;
use ssh_keys::Keys;
use warm_start::Warm;

use crate::steps::{self, Changes, HostContext, Steps};
use frozen_lab::Freezer;
pub use frozen_lab::{FrozenLab, thaw};
pub use lab_setup::LabSetup;
use lab_setup::NewLab;
pub use partial_result::PartialResult;
pub use started_lab::StartedLab;
pub use teardown::{Leftovers, remove};

/// Timeout for opening the image store, which creates a few folders.
const STORE_OPEN_MAX: Duration = Duration::from_secs(30);
/// How long a run waits for its plan to be written. After that it continues, and the plan is written when the disk
/// responds.
const PLAN_WRITE_MAX: Duration = Duration::from_secs(3);

/// Everything that a run needs. All of it is ready before anything is started.
pub struct RunInputs {
    /// What its lab needs.
    pub lab: LabSetup,
    /// The recipe of the guest image.
    pub recipe: Recipe,
    /// The k3s under test.
    pub k3s: K3sBinary,
    /// What is known of the run so far, for the report of a run that is ended early.
    pub partial_result: PartialResult,
    /// Where programs of steps are started: the scenario's folder.
    pub steps_folder: Utf8PathBuf,
    /// The frozen state that the run may resume from. If the store has none, the run freezes its own VMs for later
    /// runs.
    pub warm: WarmStart,
    /// The lab's name if it is frozen afterwards. Defaults to the run's id.
    pub frozen_as: Option<String>,
}

/// What becomes of a lab when its run is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LabFate {
    /// The lab is taken down.
    Gone,
    /// The lab keeps running for a while.
    Kept,
    /// The lab is frozen, and then taken down.
    Frozen,
}

/// Executes a run until it passes or fails, then tears its lab down, unless the lab has running VMs and `afterwards`
/// decides to keep it. `afterwards` is always called, with the complete result, before any teardown.
pub async fn run(inputs: RunInputs, afterwards: impl FnOnce(&EndedRun) -> LabFate) -> (EndedRun, Option<StartedLab>) {
    let RunInputs { lab, recipe, k3s, partial_result, steps_folder, warm, frozen_as } = inputs;
    lab.announce().await;
    let NewLab { mut cx, mut lab, mut pump, tools, folders, dirs, supervisor, admission, mirrors } = lab.begin();
    partial_result.begin(&cx);
    let message = cx.plan.expect.message.as_deref().map(|text| cx.recorder.listen_for(None, text));
    let mut guests = BTreeMap::new();

    let disks = Disks { folder: dirs.disks(), tools: &tools };
    let prepared = async {
        let (image, store) = prepare(&mut cx, disks, &recipe, &k3s, &folders, &admission).await?;
        if warm_start::is_possible(&cx, warm) {
            cx.warm = Some(Warm::find(&cx, warm, store.clone(), &tools, &image).await?);
        }
        cx.keys = Some(cx.warm.as_ref().map_or_else(|| Keys::new(&cx.plan).map(Arc::new), |warm| Ok(warm.keys()))?);
        cx.mirror = LabMirror::start(&cx, mirrors, &folders.cache, &tools)?;
        Ok::<_, Failure>((image, store))
    };
    let prepared = prepared.await;
    let lab_folder = dirs.disks().to_owned();
    let host_context = HostContext { supervisor: supervisor.clone(), lab_folder, folder: steps_folder };
    let mut failure = match &prepared {
        Ok((image, _)) => match start_machines(&cx, disks, image, &mut lab, &mut pump, &mut guests).await {
            Ok(()) => {
                let steps = Steps::new(&cx, Some(&lab), &guests, &host_context, Changes::default());
                work(&steps).await.err()
            }
            Err(failure) => Some(warm_start::discard_frozen(&cx, failure).await),
        },
        Err(failure) => Some(failure.clone()),
    };
    if failure.is_none()
        && let Some(alarm) = cx.guard.alarm()
    {
        // The alarm may have been raised after the last phase. A run in which a machine died does not pass.
        failure = Some(alarm.to_failure().in_phase(Phase::Verify));
    }

    match &failure {
        None => cx.skip(Phase::Collect, "nothing failed"),
        Some(failure) if failure.blame == Blame::Interrupted => cx.skip(Phase::Collect, "interrupted"),
        Some(_) => {
            cx.recorder.measure_clocks_at_once();
            collect::collect(&cx, &lab, &guests).await;
        }
    }
    let EvidenceSoFar { classifier, restarts, host } = pump.finish().await;
    let expected_message_found = judge::check_expected_message(
        &cx.plan.expect,
        message.is_some_and(|listener| listener.was_logged()),
        &mut failure,
    );
    let name = frozen_as.unwrap_or_else(|| cx.record.name().to_owned());
    let freezer = Freezer::new(name, &cx, prepared.as_ref().ok(), tools);
    let shared_ram = cx.warm.as_ref().and_then(|warm| warm.shared_ram(&cx.plan)).cloned();
    let (ticket, mirror) = (cx.ticket.take(), cx.mirror.take());
    let pulled_images = mirror.as_ref().map(LabMirror::images).unwrap_or_default();
    let started_lab = StartedLab { lab, guests, supervisor, dirs, ticket, freezer, shared_ram, mirror };
    cx.plan.caveats.extend(cx.warm.as_ref().and_then(Warm::caveat));
    let mut ended = EndedRun {
        failure,
        expected_message_found,
        leftovers: Vec::new(),
        abandoned: Vec::new(),
        restarts,
        host,
        classifier,
        phases: cx.records(),
        plan: cx.plan.clone(),
        image: prepared.as_ref().ok().map(|(image, _)| image.id.clone()),
        pulled_images,
        record: cx.record.clone(),
        is_frozen: false,
    };
    let wanted = afterwards(&ended);
    let kept_lab = end_lab(&cx, started_lab, wanted, &mut ended).await;
    ended.phases = cx.records();
    (ended, kept_lab)
}

/// Tears the lab down, freezes it first, or returns it to be kept, depending on `wanted`.
async fn end_lab(cx: &Context, started_lab: StartedLab, wanted: LabFate, ended: &mut EndedRun) -> Option<StartedLab> {
    match wanted {
        _ if !started_lab.lab.has_machines() => {}
        LabFate::Kept => {
            teardown::record_kept(cx, started_lab.guests.keys());
            return Some(started_lab);
        }
        LabFate::Frozen => ended.is_frozen = frozen_lab::freeze(cx, &started_lab, ended.failure.is_none()).await,
        LabFate::Gone => {}
    }
    let remains = teardown::teardown(cx, started_lab).await;
    (ended.leftovers, ended.abandoned) = (remains.leftovers, remains.abandoned);
    None
}

/// Prepares for starting the lab: writes the plan, checks the host, and finds or builds the image. The returned image
/// is locked, so that no other process removes it.
async fn prepare(
    cx: &mut Context,
    disks: Disks<'_>,
    recipe: &Recipe,
    k3s: &K3sBinary,
    folders: &Folders,
    admission: &Admission,
) -> Result<(Image, Store), Failure> {
    write_plan(cx).await;
    let opened = folders.clone();
    let open = blocking(move || image::open_store(&opened));
    let store = cx.guard.race("the image store to be opened", STORE_OPEN_MAX, open).await;
    let store = store.map_err(|failure| failure.in_phase(Phase::Image))?;
    cx.ticket = Some(preflight::preflight(cx, disks.tools, disks.folder, &folders.cache, admission).await?);
    let image = image::image(cx, &store, disks.tools, recipe, k3s).await?;
    Ok((image, store))
}

/// Writes `plan.json`, before the first phase.
async fn write_plan(cx: &Context) {
    let write = async {
        match cx.record.write_json("plan.json", &cx.plan).await {
            Err(stalled @ RecordError::Stalled { .. }) => Err(Failure::environment(stalled.to_string())),
            // The writer itself has reported any other error.
            _ => Ok(()),
        }
    };
    // If the alarm was raised, the next wait ends with it.
    if let Err(failure) = cx.guard.race("plan.json to be written", PLAN_WRITE_MAX, write).await
        && cx.guard.alarm().is_none()
    {
        cx.sink.warn(format!("the plan is not kept yet: {}", failure.one_line()));
    }
}

/// Starts the switches and the machines, and waits until all nodes are as planned and reach each other.
async fn start_machines(
    cx: &Context,
    disks: Disks<'_>,
    image: &Image,
    lab: &mut Lab,
    pump: &mut EvidencePump,
    guests: &mut BTreeMap<String, Guest>,
) -> Result<(), Failure> {
    let leases = network::start_switches(cx, lab).await?;
    let keys = cx.keys.as_ref().ok_or_else(|| Failure::new(Blame::Harness, "the lab has no SSH keys"))?;
    let mut seeds = Seeds::make(cx, keys)?;
    boot::create_disks(cx, disks, &seeds, &image.files.root).await?;
    seeds.list(cx, disks.folder).await?;
    // Each node is prepared as soon as it has booted. While others still boot, that costs no time.
    let prepare = |guest, vm| prepare_node(cx, guest, vm, &seeds, &image.id, &leases);
    boot::boot(cx, lab, pump, &seeds, guests, prepare).await?;
    cx.skip_if_left_out(Phase::Sanitize);
    network::check_paths(cx, guests).await?;
    warm_start::freeze_at(None, cx, lab, guests).await
}

/// Forms the cluster, and runs the scenario's steps before and after that. Steps with `always` run even after a
/// failure.
async fn work(steps: &Steps<'_>) -> Result<(), Failure> {
    let plan = &steps.cx.plan;
    let before = plan.steps_before_k3s();
    let formed = match steps::run(steps, 1..=before, None).await {
        Ok(()) => form_or_resume(steps).await,
        failed => failed,
    };
    steps::run(steps, before + 1..=usize::MAX, formed.err()).await
}

/// Gets the cluster that the steps are about, if the scenario has one: forms it, or resumes one that was frozen.
async fn form_or_resume(steps: &Steps<'_>) -> Result<(), Failure> {
    let plan = &steps.cx.plan;
    if plan.members().next().is_none() {
        for phase in [Phase::Primary, Phase::Prewarm, Phase::Join, Phase::Settle, Phase::Verify] {
            steps.cx.skip(phase, "no machine of this scenario forms a cluster");
        }
        return Ok(());
    }
    let access = if steps.cx.resumed_from() == WarmStart::Formed {
        match warm_start::resume(steps.cx, steps.guests).await {
            Ok(access) => access,
            Err(failure) => return Err(warm_start::discard_frozen(steps.cx, failure).await),
        }
    } else {
        let access = form::form(steps.cx, steps.guests).await?;
        if let Some(lab) = steps.lab {
            warm_start::freeze_at(Some(&access), steps.cx, lab, steps.guests).await?;
        }
        access
    };
    steps.access.get_or_init(|| access);
    Ok(())
}

/// Prepares a node that has answered: checks its interfaces and its identity, and removes what an earlier k3s has left. Both
/// are done at the same time: a guest that shows its seed's host key is one of this lab's, and a k3s that its image has
/// started is best stopped at once. On a helper, what the image has started is left alone: it may be the cluster's datastore.
async fn prepare_node(
    cx: &Context,
    guest: Guest,
    vm: Arc<Vm>,
    seeds: &Seeds,
    image: &str,
    leases: &[Leases],
) -> Result<(), Failure> {
    let name = guest.node();
    let node =
        cx.plan.node(name).ok_or_else(|| Failure::new(Blame::Harness, format!("the plan has no node {name}")))?;
    let expected = identify::Identity { seed: seeds.node(name)?.id.clone(), image: image.to_owned() };
    // A frozen guest has its addresses, and renews their leases when it is time.
    let leases = if cx.resumed_from() == WarmStart::No { leases } else { &[] };
    let check = async {
        let who = network::check_interfaces(cx, &guest, node, leases, nics_up(&vm, node)).await?;
        identify::identify(cx, &who, node, &expected).await
    };
    let clean = async {
        // Booted machines are cleaned again: their image may have started k3s just before they were frozen.
        let is_left_alone = !node.role.in_cluster()
            || cx.resumed_from() == WarmStart::Formed
            || cx.plan.without.contains(&Phase::Sanitize);
        if is_left_alone { Ok(()) } else { sanitize::sanitize(cx, &guest).await }
    };
    tokio::try_join!(check, clean, registries::serve(cx, guest.clone())).map(drop)
}

/// Completes when the guest has brought up all of its plugged-in NICs.
async fn nics_up(vm: &Vm, node: &NodePlan) {
    let plugged = node.vm.nics.iter().filter(|nic| !nic.unplugged);
    // An error only means that QEMU cannot report the state, which is no reason to wait.
    join_all(plugged.map(|nic| vm.interface_up(&nic.id))).await;
}
