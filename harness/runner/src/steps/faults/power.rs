//! `node: off` and `node: on`: cuts the power of machines at the same moment, and switches them on again.
//!
//! With `during`, one step does both. Without it, `node: off` records the first half of the receipt, and the step that
//! switches the machines on adds the second half under the same name.

use std::sync::Mutex;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use guest::Guest;
use lab::qemu_failure;
use record::event::EventKind;
use record::exit::Blame;
use record::failure::Failure;
use record::fault::{FaultRecord, FaultStage};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::receipt::{Injection, Measured, inject};
use super::standstill::Standstill;
use super::{FaultPeriod, per_node};
use crate::cluster::power_cuts::machine::boot_id;
use crate::context::PhaseResult;
use crate::context::changes::Down;
use crate::steps::node::{enable_k3s, has_k3s, machine, machines, switch_on, vm};
use crate::steps::{CurrentStep, lock};

/// How long to wait, on hardware, for the boot id of a machine that is about to lose its power. It may hang.
const BOOT_ID_TIMEOUT: Duration = Duration::from_secs(3);
/// How much of a boot id a receipt shows.
const BOOT_ID_CHARS: usize = 8;

/// The boot of a machine that a power cut has ended.
#[derive(Debug, Clone)]
struct EndedBoot {
    node: String,
    /// `None` if the machine did not respond.
    id: Option<String>,
}

/// A machine whose power was cut.
struct Cut {
    boot: EndedBoot,
    /// When QEMU stopped it, in microseconds on the host's clock.
    stopped_at_us: Option<u64>,
    standstill: Standstill,
}

/// The receipt of a `node: off` step, while some of its machines are still off.
#[derive(Debug)]
pub(in crate::steps) struct OpenReceipt {
    step: String,
    fault: String,
    /// Its position among the [`FaultPeriod`]s.
    period: usize,
    boots: Vec<EndedBoot>,
}

impl OpenReceipt {
    fn note(&self, step: &CurrentStep<'_>, (stage, detail): (FaultStage, &str)) {
        let nodes = self.boots.iter().map(|boot| boot.node.clone()).collect();
        let detail = detail.to_owned();
        let record = FaultRecord { step: Some(self.step.clone()), fault: self.fault.clone(), nodes, stage, detail };
        step.steps.cx.sink.emit(EventKind::Fault(record));
    }
}

fn names<'a>(boots: impl IntoIterator<Item = &'a EndedBoot>) -> String {
    boots.into_iter().map(|boot| boot.node.as_str()).collect::<Vec<_>>().join(", ")
}

/// Cuts the power of one of a step's machines, as soon as all of them are ready. Each holds a receiver of `all` until it
/// is. Returns `None` if the machine is already off.
async fn cut(
    step: &CurrentStep<'_>,
    guest: &Guest,
    all: &watch::Sender<()>,
    preparing: watch::Receiver<()>,
) -> Result<Option<Cut>, Failure> {
    if step.steps.is_off(guest.node()) {
        return Ok(None);
    }
    let boot = prepare(step, guest).await?;
    drop(preparing);
    all.closed().await;
    cut_prepared(step, boot).await.map(Some)
}

/// Runs all that a power cut needs in the guest.
async fn prepare(step: &CurrentStep<'_>, guest: &Guest) -> Result<EndedBoot, Failure> {
    let node = guest.node();
    let _reboot = step.steps.lab.map(|lab| lab.announce_reboot(node));
    enable_k3s(step, guest).await?;
    let patience = if step.has_lost(node) { Duration::ZERO } else { step.limit(BOOT_ID_TIMEOUT) };
    Ok(EndedBoot { node: node.to_owned(), id: timeout(patience, boot_id(step.steps.cx, guest)).await.ok().flatten() })
}

async fn cut_prepared(step: &CurrentStep<'_>, boot: EndedBoot) -> Result<Cut, Failure> {
    let machine = machine(step, step.guest_on_or_off(&boot.node)?)?;
    let _reboot = step.steps.lab.map(|lab| lab.announce_reboot(&boot.node));

    // The machine is stopped first, so that it does not notice the end of its steps.
    let stopped_at_us = machine.stop(format!("step {}", step.plan.number)).await?;
    step.interrupt_inner();
    step.steps.mark_down(&boot.node, Down::Off { starts_k3s: has_k3s(step, machine.node) });
    machine.reset().await?;
    Ok(Cut { boot, stopped_at_us, standstill: Standstill::begin(machine.vm).await? })
}

/// Measures that the machines are down, and how far apart they stopped.
async fn are_down(cuts: &[Cut]) -> Measured {
    let mut seen = join_all(cuts.iter().map(|cut| cut.standstill.measure())).await;
    let times_us: Vec<u64> = cuts.iter().filter_map(|cut| cut.stopped_at_us).collect();
    if let (2.., Some(first), Some(last)) = (times_us.len(), times_us.iter().min(), times_us.iter().max()) {
        let spread_ms = Duration::from_micros(last - first).as_secs_f64() * 1000.0;
        seen.insert(0, Measured::Yes(format!("{} machines stopped within {spread_ms:.1} ms", times_us.len())));
    }
    per_node::all(seen)
}

/// Measures that the machines run again, each with a new boot id.
async fn have_booted(step: &CurrentStep<'_>, boots: &[EndedBoot]) -> Measured {
    let short = |id: &str| id.chars().take(BOOT_ID_CHARS).collect::<String>();
    let checks = boots.iter().map(|EndedBoot { node, id }| async move {
        let new = match step.guest(node) {
            Ok(guest) if step.steps.cx.guard.alarm().is_none() => boot_id(step.steps.cx, guest).await,
            _ => return Measured::Unknown(format!("{node} was not checked, because the run is ending")),
        };
        match (id, new) {
            (Some(old), Some(new)) if *old == new => Measured::No(format!("{node} still has boot id {}", short(old))),
            (Some(old), Some(new)) => Measured::Yes(format!("{node} has boot id {}, was {}", short(&new), short(old))),
            (None, Some(new)) => Measured::Yes(format!("{node} responds again, with boot id {}", short(&new))),
            (_, None) => Measured::Unknown(format!("{node} does not respond")),
        }
    });
    per_node::all(join_all(checks).await)
}

/// Runs `node: off` without `during`.
pub(in crate::steps) async fn switch_off(step: &CurrentStep<'_>) -> Result<(), Failure> {
    let guests = machines(step)?;
    let from = Instant::now();
    let all = watch::Sender::new(());
    let cuts = Mutex::new(Vec::new());
    let switched = step.each_of(guests, "the node to switch off", |guest| {
        let cut = Box::pin(cut(step, guest, &all, all.subscribe()));
        let cuts = &cuts;
        async move {
            let Some(cut) = cut.await? else { return Ok(PhaseResult::new((), "already off")) };
            lock(cuts).push(cut);
            Ok(PhaseResult::new((), "off"))
        }
    });
    let switched = switched.await;
    let mut cuts: Vec<Cut> = std::mem::take(&mut *lock(&cuts));
    if cuts.is_empty() {
        return switched;
    }
    cuts.sort_by_key(|cut| step.plan.nodes.iter().position(|node| *node == cut.boot.node));
    let fault = step.plan.step.name.clone();
    let period = FaultPeriod::begin(step, from);
    let boots = cuts.iter().map(|cut| cut.boot.clone()).collect();
    let receipt = OpenReceipt { step: step.plan.label(), fault, period, boots };
    receipt.note(step, (FaultStage::Applied, &format!("switched off {}", names(&receipt.boots))));
    let down = are_down(&cuts).await;
    receipt.note(step, down.as_effect());
    lock(&step.steps.power_receipts).push(receipt);
    switched?;
    match down {
        Measured::No(why) => {
            Err(Failure::new(Blame::Harness, format!("the fault had no effect: {why}")).inconclusive())
        }
        Measured::Yes(_) | Measured::Unknown(_) => Ok(()),
    }
}

/// Completes the receipts of earlier `node: off` steps, for those of their machines that are on again.
pub(in crate::steps) async fn complete_receipts(step: &CurrentStep<'_>, switched_on: Instant) {
    let mut lifted = Vec::new();
    lock(&step.steps.power_receipts).retain_mut(|open| {
        let boots: Vec<_> = open.boots.extract_if(.., |boot| !step.steps.is_off(&boot.node)).collect();
        if !boots.is_empty() {
            lifted.push(OpenReceipt { step: open.step.clone(), fault: open.fault.clone(), period: open.period, boots });
        }
        if open.boots.is_empty() {
            let period = &mut lock(&step.steps.fault_periods)[open.period];
            (period.lifted, period.until) = (Some(switched_on), Some(Instant::now()));
        }
        !open.boots.is_empty()
    });
    for receipt in lifted {
        receipt.note(step, (FaultStage::Lifted, &format!("switched on {}", names(&receipt.boots))));
        receipt.note(step, have_booted(step, &receipt.boots).await.as_recovery());
    }
}

/// Runs `node: off` with `during`.
pub(super) async fn run(step: &CurrentStep<'_>) -> Result<(), Failure> {
    let ended = inject(step, PowerCut::prepare(step).await?).await;
    // A step under `during` may have switched a machine on and off again.
    complete_receipts(step, Instant::now()).await;
    ended
}

pub(super) struct PowerCut {
    names: String,
    boots: Vec<EndedBoot>,
    /// Measured at once, since a step under `during` may switch a machine on.
    down: Option<Measured>,
    stopped_at_us: Option<u64>,
}

impl PowerCut {
    pub(super) async fn prepare(step: &CurrentStep<'_>) -> Result<Self, Failure> {
        machines(step)?;
        let prepared = try_join_all(step.guests()?.into_iter().map(|guest| prepare(step, guest)));
        let boots = step.guard.race("the nodes to be ready for the power cut", step.deadline(), prepared).await?;
        Ok(Self { names: step.plan.nodes.join(", "), boots, down: None, stopped_at_us: None })
    }
}

/// Switches a machine on, and waits for its k3s. After an alarm, it does not wait.
async fn restore_power(step: &CurrentStep<'_>, guest: &Guest) -> Result<(), Failure> {
    let _reboot = step.steps.lab.map(|lab| lab.announce_reboot(guest.node()));
    let cx = step.steps.cx;
    let is_member = cx.with_members(|members| members.is_in(guest.node()));
    if cx.guard.alarm().is_none() {
        return Box::pin(switch_on(step, guest)).await.map(drop);
    }
    // A node that has left the cluster must not boot before it can be wiped.
    if is_member || !step.steps.starts_k3s(guest.node()) {
        let vm = vm(step, guest.node())?;
        vm.execute("cont", Value::Null).await.map_err(|error| qemu_failure("switch on", vm.name(), &error))?;
        step.steps.mark_switched_on(guest.node());
        guest.switched_on();
    }
    Ok(())
}

impl Injection for PowerCut {
    const DEPENDS_ON_GUESTS: bool = false;
    const RESTARTS_PRODUCT: bool = true;

    fn until_applied(&self) -> String {
        format!("{} to switch off", self.names)
    }

    fn until_lifted(&self) -> String {
        format!("{} to boot and k3s to start", self.names)
    }

    async fn apply(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        let cuts = join_all(self.boots.iter().map(|boot| cut_prepared(step, boot.clone()))).await;
        let cuts: Vec<Cut> = cuts.into_iter().collect::<Result<_, _>>()?;
        self.stopped_at_us = cuts.iter().filter_map(|cut| cut.stopped_at_us).max();
        self.down = Some(are_down(&cuts).await);
        Ok(format!("switched off {}", self.names))
    }

    fn stopped_at_us(&self) -> Option<u64> {
        self.stopped_at_us
    }

    async fn effect(&mut self, _: &CurrentStep<'_>) -> Measured {
        per_node::all(self.down.take().into_iter().collect())
    }

    async fn lift(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        let off = machines(step)?.into_iter().filter(|guest| step.steps.is_off(guest.node()));
        let restored = off
            .map(|guest| async move { restore_power(step, guest).await.map_err(|failure| failure.on(guest.node())) });
        join_all(restored).await.into_iter().collect::<Result<(), _>>()?;
        Ok(format!("switched on {}", self.names))
    }

    async fn recovery(&mut self, step: &CurrentStep<'_>) -> Measured {
        have_booted(step, &self.boots).await
    }

    fn extra_time(&self, step: &CurrentStep<'_>) -> Duration {
        // The step's deadline includes those of the steps under `during`.
        let inner_ms: u64 = step.plan.during.iter().map(|inner| inner.deadline_ms).sum();
        step.steps.cx.corrected(step.plan.deadline_ms.saturating_sub(inner_ms))
    }
}
