//! Work on a lab that another process owns: connecting to its guests, and running steps on it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use guest::{Guest, Since, SshEventSink, SshTarget, parse_private, parse_public};
use images::download::Options;
use lab::inventory::{LivingLab, NodeEntry};
use model::plan::{Phase, Plan, Stage};
use model::scenario::Loaded;
use record::blocking::blocking;
use record::error::CommandError;
use record::event::EventSink;
use record::exit::Blame;
use record::failure::Failure;
use tokio::time::timeout;
use verdict::{Catalogue, Classifier};

use super::Runner;
use super::open_run::SHOW_MAX;
use super::session::Session;
use crate::cluster::reconnect::read_access_and_members;
use crate::context::Context;
use crate::context::changes::{Changes, restore_planned_args};
use crate::formation::{FormedBy, installer};
use crate::output::deliver;
use crate::runtime::block_on;
use crate::signals::Signals;
use crate::steps::{ClusterIdentity, HostContext, Machines, Sequence};

/// Connection timeout for a guest, before scaling for slow hosts. The guest may still be booting.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// Time allowed for the other guests to answer once one has, before scaling for slow hosts.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Steps of a scenario, to be run on a kept lab.
pub struct StepsRequest {
    pub loaded: Loaded,
    /// The numbers of the steps, from 1.
    pub steps: RangeInclusive<usize>,
    pub downloads: Options,
    pub catalogue: Catalogue,
}

impl Runner {
    /// Runs steps on a kept lab.
    ///
    /// # Errors
    /// The failure of the first step that fails.
    pub fn run_steps(&self, lab: &LivingLab, mut request: StepsRequest) -> Result<(), CommandError> {
        let StepsRequest { loaded, steps, downloads, .. } = &mut request;
        let plan = original_plan(lab, loaded)?;
        // The original run may have taken these from its command line or from `harness.yaml`.
        loaded.scenario.airgap_images = plan.airgap_images.clone();
        let architectures = plan.nodes.iter().filter(|node| node.role.in_cluster()).map(|node| node.vm.arch).collect();
        let _leases =
            self.provide_for_steps(&mut loaded.scenario, &architectures, |number| steps.contains(&number), downloads)?;
        let plan = plan.with_steps(&loaded.scenario);
        if !plan.steps.iter().any(|step| steps.contains(&step.number)) {
            let count = support::text::count_of(plan.steps.len() as u64, "step");
            let message = format!("no steps selected: {} has {count}", loaded.scenario.name);
            return Err(CommandError::plain(Blame::Configuration, message));
        }
        block_on(run_on_lab(self, lab, plan, request))
    }
}

/// Reads the plan that the lab was formed from.
fn original_plan(lab: &LivingLab, loaded: &Loaded) -> Result<Plan, CommandError> {
    let path = lab.record.run_dir.join("plan.json");
    let reading = |error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, format!("failed to read {path}"), error)
    };
    let text = std::fs::read(&path).map_err(|error| reading(&error))?;
    let mut plan: Plan = serde_json::from_slice(&text).map_err(|error| reading(&error))?;
    restore_planned_args(&lab.dir, &mut plan)
        .map_err(|error| CommandError::new(Blame::Environment, "failed to read the lab's k3s arguments", &error))?;
    let unknown_node = loaded.scenario.nodes.iter().find(|node| plan.node(&node.name).is_none());
    if let Some(node) = unknown_node {
        let message =
            format!("lab {} has no node {}: it was started from scenario {}", lab.record.lab, node.name, plan.scenario);
        return Err(CommandError::plain(Blame::Configuration, message));
    }
    let registry = loaded.scenario.registries.iter().find(|registry| !plan.registries.contains(registry));
    let internet = (loaded.scenario.internet && plan.internet.is_none()).then(|| "`internet`".to_owned());
    if let Some(missing) = registry.map(|registry| format!("{registry} under `registries`")).or(internet) {
        let message = format!("lab {} was started without {missing}", lab.record.lab);
        return Err(CommandError::plain(Blame::Configuration, message)
            .hint("stop it, and start a new one with `harness run --keep`"));
    }
    Ok(plan)
}

async fn run_on_lab(runner: &Runner, lab: &LivingLab, plan: Plan, request: StepsRequest) -> Result<(), CommandError> {
    // If a step's k3s was fetched, signal handlers are already installed, so a signal no longer kills this process.
    let mut signals = Signals::open()?;
    let (session, events) = Session::open(runner)?;
    let delivered = tokio::spawn(deliver(events, runner.output.reporter(), None));
    let changes = changes_of(lab).await?;
    let connect = async {
        let record = session.lab_records(&lab.dir, "steps", &plan).await?;
        Ok::<_, CommandError>((record, connect_guests(lab, &session.sink, &changes).await?))
    };
    let (record, guests) = signals.unless_interrupted(connect).await??;
    let (mut cx, mut pump) = session.context(plan, &record, Classifier::new(&request.catalogue));
    for guest in guests.values() {
        // An error is reported when the first line is written to that folder.
        let _ = record.make_node(guest.node()).await;
        // Earlier journal entries are unrelated to these steps.
        pump.follow_journal(guest.clone(), Since::Now, std::future::ready(()));
    }
    let listener = session.handle_signals(signals, |_, _| async {});
    let supervisor = session.supervisor.clone();
    let lab_folder = lab.dir.clone();
    let host_context = HostContext { supervisor, lab_folder, folder: request.loaded.folder() };
    let ended = run_steps(&mut cx, &guests, &host_context, request, changes).await;
    // The alarm may have been raised during a step with `always`, which alarms do not abort.
    let failure = ended.err().or_else(|| Some(cx.guard.alarm()?.to_failure()));
    listener.abort();
    drop(pump.finish().await);
    session.supervisor.shutdown(Duration::from_secs(3)).await;
    // Delivery ends once every sender of events is dropped.
    drop((cx, session));
    let _ = timeout(SHOW_MAX, delivered).await;
    failure.map_or(Ok(()), |failure| Err(failure.into()))
}

fn unreachable_error(lab: &LivingLab, node: &NodeEntry, error: &(dyn std::error::Error + 'static)) -> CommandError {
    CommandError::new(
        Blame::Environment,
        format!("failed to connect to {} of lab {}", node.name, lab.record.lab),
        error,
    )
}

/// Returns the SSH address and keys for a guest of a live lab.
fn target(lab: &LivingLab, node: &NodeEntry) -> Result<SshTarget, CommandError> {
    let key = std::fs::read_to_string(lab.client_key()).map_err(|error| unreachable_error(lab, node, &error))?;
    Ok(SshTarget {
        node: node.name.clone(),
        addr: SocketAddr::from((Ipv4Addr::LOCALHOST, node.ssh_port)),
        user: node.user.clone(),
        host_key: parse_public(&node.host_key).map_err(|error| unreachable_error(lab, node, &error))?,
        identity: Arc::new(parse_private(&key).map_err(|error| unreachable_error(lab, node, &error))?),
        slowdown: lab.record.slowdown,
        events: SshEventSink::none(),
    })
}

/// Opens a new SSH connection to a guest of a live lab.
pub async fn connect(lab: &LivingLab, node: &NodeEntry) -> Result<Guest, CommandError> {
    let target = target(lab, node)?;
    let limit = target.scaled(CONNECT_LIMIT);
    tokio::select! {
        biased;
        guest = Guest::connect(target, limit) => guest.map_err(|error| unreachable_error(lab, node, &error)),
        // A refused connection does not distinguish a stopped guest from a booting one.
        () = lab.ended() => {
            let message = format!("lab {} ended while connecting to {}", lab.record.lab, node.name);
            Err(CommandError::plain(Blame::Environment, message))
        }
    }
}

/// Reads what earlier steps have changed in a lab.
pub async fn changes_of(lab: &LivingLab) -> Result<Changes, CommandError> {
    let folder = lab.dir.clone();
    let changes = blocking(move || Changes::of_lab(&folder)).await;
    changes.map_err(|error| CommandError::new(Blame::Environment, "failed to read the state of earlier steps", &error))
}

/// Connects to these nodes concurrently, and returns the guests that answer, in node order. Once one has answered, the
/// others only get a short grace period, so that a dead machine does not delay every command.
///
/// # Errors
/// Returns one node's error if no node answers.
pub async fn connect_any(lab: &LivingLab, nodes: &[&NodeEntry]) -> Result<Vec<Guest>, CommandError> {
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let (first, others) = select_ok(nodes.iter().map(|node| Box::pin(connect(lab, node)))).await?;
    let limit = first.target().scaled(OTHERS_TIMEOUT);
    let others = join_all(others.into_iter().map(|other| timeout(limit, other))).await;
    let mut guests: Vec<Guest> = others.into_iter().flatten().flatten().chain([first]).collect();
    guests.sort_by_key(|guest| nodes.iter().position(|node| node.name == guest.node()));
    Ok(guests)
}

/// Connects to all guests that are powered on. Guests that do not answer are included too:
/// each step that uses one tries to connect again.
async fn connect_guests(
    lab: &LivingLab,
    sink: &EventSink,
    changes: &Changes,
) -> Result<BTreeMap<String, Guest>, CommandError> {
    let nodes: Vec<&NodeEntry> = lab.record.nodes.iter().filter(|node| !changes.is_off(&node.name)).collect();
    let connected = join_all(nodes.iter().map(|node| connect(lab, node))).await;
    let mut guests = BTreeMap::new();
    let mut silent = Vec::new();
    for (node, connected) in nodes.into_iter().zip(connected) {
        match connected {
            Ok(guest) => drop(guests.insert(node.name.clone(), guest)),
            Err(error) => silent.push((node, error)),
        }
    }
    for (node, error) in silent {
        if guests.is_empty() {
            return Err(error);
        }
        sink.warn(format!("running the steps without {}: {}", node.name, error.chain.join(": ")));
        guests.insert(node.name.clone(), Guest::unconnected(target(lab, node)?));
    }
    Ok(guests)
}

async fn run_steps(
    cx: &mut Context,
    guests: &BTreeMap<String, Guest>,
    host_context: &HostContext,
    StepsRequest { steps: which, .. }: StepsRequest,
    changes: Changes,
) -> Result<(), Failure> {
    let _watch = crate::cluster::node_watch::watch(cx, guests);
    changes.adopted.iter().for_each(|adopted| adopted.apply(cx));
    let formed_by = FormedBy::of_plan(&cx.plan);
    let mut so_far = formed_by.restored_state(cx, changes.clone());
    formed_by.announce(cx);

    if formed_by.lacks_cluster(&cx.plan) {
        if cx.plan.steps.iter().any(|step| which.contains(&step.number) && step.stage == Stage::Formed) {
            let message = "the lab has no cluster, because its installer failed";
            return Err(Failure::new(Blame::Configuration, message).hint("select only steps under `install`"));
        }
    } else if cx.plan.members().next().is_some() {
        // Skip guests that did not answer: reading their credentials would block.
        let answering = guests.iter().filter(|(_, guest)| guest.connections() > 0);
        let answering = answering.map(|(name, guest)| (name.clone(), guest.clone())).collect();
        let found = read_access_and_members(cx, &answering, &changes);
        match cx.guard.race("the cluster's credentials", cx.deadline(Phase::Verify), found).await {
            // A step may have uninstalled k3s, and the next may install it again.
            Err(failure) if so_far.identity == ClusterIdentity::LookedUp && cx.guard.alarm().is_none() => {
                cx.sink.warn(failure.one_line())
            }
            access => so_far.access = Some(access?.into()),
        }
    }

    let mut sequence = Sequence::new(Machines { lab: None, new_disks: None, guests, host_context }, so_far);
    sequence.run_adopting(cx, which, installer::adopt_again).await;
    sequence.finish(cx).map(drop)
}

#[cfg(test)]
mod tests {
    use camino::Utf8Path;
    use guest::testing::{ConnectionMode, Sshd};
    use lab::inventory::Inventory;
    use model::plan::testing::plan_of;

    use super::*;

    #[tokio::test]
    async fn commands_continue_without_a_dead_machine() {
        let dead = Sshd::start();
        let alive = Sshd::start();
        let folder = tempfile::tempdir().unwrap();
        dead.set(ConnectionMode::Silent);
        let folder = Utf8Path::from_path(folder.path()).unwrap();
        let mut plan = plan_of("simple");
        plan.host.slowdown = 1.0;
        let inventory = Inventory::begin(folder, &plan, folder, &alive.identity.private_openssh).unwrap();
        for (node, sshd) in plan.nodes.iter().zip([&dead, &alive]) {
            inventory.add(node, sshd.addr.port(), &sshd.target().user, &sshd.host.public_openssh).unwrap();
        }
        let lab = LivingLab::of(folder).unwrap();
        let servers = connect_any(&lab, &lab.record.nodes.iter().collect::<Vec<_>>()).await.unwrap();
        assert_eq!(servers.iter().map(Guest::node).collect::<Vec<_>>(), ["server-2"]);

        let (sink, _events) = EventSink::new();
        let guests = connect_guests(&lab, &sink, &Changes::default()).await.unwrap();
        assert_eq!(guests.values().map(Guest::connections).collect::<Vec<_>>(), [0, 1]);
        dead.set(ConnectionMode::Open);
        std::fs::write(dead.dir.path().join("authorized"), &alive.identity.public_openssh).unwrap();
        guests["server-1"].exec_ok("true", Duration::from_secs(20)).await.unwrap();
    }
}
