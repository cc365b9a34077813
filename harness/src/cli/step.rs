//! `harness step`: runs steps of a scenario on a kept lab, as often as needed while they are being written.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use guest::{Guest, Since};
use kvm::Supervisor;
use lab::evidence::EvidencePump;
use lab::inventory::{LivingLab, NodeEntry};
use lab::load_sampler::{HOST_MAX_BYTES, HostSampler};
use lab::{Alarm, alarm};
use model::plan::{Phase, Plan};
use model::scenario::{Loaded, load};
use record::RunDir;
use record::blocking::blocking;
use record::error::CommandError;
use record::event::EventSink;
use record::exit::Blame;
use record::failure::Failure;
use tokio::time::timeout;
use verdict::Classifier;

use crate::cli::common::in_lab::{self, LabChoice};
use crate::cli::common::redaction::learn_scenario;
use crate::cli::common::signals::{self, Signals};
use crate::cli::diagnose::load_catalogue;
use crate::cli::k3s::options_from_env;
use crate::cli::{Global, base, block_on, redactor, run, usage};
use crate::reporter::{self, Format};
use runner::formation::context::Context;
use runner::formation::members::read_access_and_members;
use runner::steps::{self, Changes, HostContext, Steps};

/// Time allowed for the other guests to answer once one has, before scaling for slow hosts.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);

/// `harness step`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness run ./mine.yaml --keep
    harness step ./mine.yaml
    harness step ./mine.yaml 4
    harness step ./mine.yaml 4..
    harness step ./mine.yaml 2..3 --lab k7m2xq

The scenario is read anew each time, the cluster stays as the last step has left it. What steps save for later ones
is known to later calls, too.")]
pub(super) struct Args {
    /// A scenario's name, or the path of its file
    scenario: String,
    /// Which of its steps: 4, 2..5 or 4.. [default: all but those before k3s starts]
    which: Option<Numbers>,
    #[command(flatten)]
    lab: LabChoice,
    /// The output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

impl Args {
    /// The numbers of the selected steps, given that the first `before_k3s` steps run before k3s starts.
    fn which(&self, before_k3s: usize) -> RangeInclusive<usize> {
        self.which.as_ref().map_or(before_k3s + 1..=usize::MAX, |numbers| numbers.0.clone())
    }
}

/// A range of step numbers, starting at 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Numbers(RangeInclusive<usize>);

impl FromStr for Numbers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<usize>().ok().filter(|number| *number > 0);
        let range = match text.split_once("..") {
            Some((from, "")) => number(from).map(|from| from..=usize::MAX),
            Some((from, to)) => {
                number(from).zip(number(to)).filter(|(from, to)| from <= to).map(|(from, to)| from..=to)
            }
            None => number(text).map(|one| one..=one),
        };
        range.map(Self).ok_or_else(|| format!("`{text}` names no steps, expected one like 4, 2..5 or 4.."))
    }
}

pub(super) fn run(global: &Global, args: &Args) -> Result<u8, CommandError> {
    let mut loaded = load(&args.scenario, &base()).map_err(|error| usage("reading the scenario", &error))?;
    learn_scenario(&loaded.scenario);
    let lab = args.lab.lab(global)?;
    let original_plan = original_plan(&lab, &loaded)?;
    // The original run may have taken these from its command line or from `harness.yaml`.
    loaded.scenario.airgap_images = original_plan.airgap_images.clone();
    let which = args.which(loaded.scenario.before_k3s.len());
    let is_wanted = |number: usize| which.contains(&number);
    let _leases = run::provide_for_steps(&mut loaded.scenario, is_wanted, &global.folders()?, &options_from_env())?;
    let plan = with_steps(original_plan, &loaded, args)?;
    block_on(run_on_lab(args, &lab, plan, loaded))
}

/// Reads the plan that the lab was formed from.
fn original_plan(lab: &LivingLab, loaded: &Loaded) -> Result<Plan, CommandError> {
    let path = lab.record.run_dir.join("plan.json");
    let reading = |error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, format!("reading {path}"), error)
    };
    let text = std::fs::read(&path).map_err(|error| reading(&error))?;
    let plan: Plan = serde_json::from_slice(&text).map_err(|error| reading(&error))?;
    let unknown_node = loaded.scenario.nodes.iter().find(|node| plan.node(&node.name).is_none());
    if let Some(node) = unknown_node {
        let message =
            format!("lab {} has no node {}: it was formed by scenario {}", lab.record.lab, node.name, plan.scenario);
        return Err(CommandError::plain(Blame::Configuration, message));
    }
    if let Some(registry) = loaded.scenario.registries.iter().find(|registry| !plan.registries.contains(registry)) {
        let message = format!("lab {} was started without {registry} under `registries`", lab.record.lab);
        return Err(CommandError::plain(Blame::Configuration, message)
            .hint("stop it, and start a new one with `harness run --keep`"));
    }
    Ok(plan)
}

/// Replaces the plan's steps with those currently in the scenario.
fn with_steps(plan: Plan, loaded: &Loaded, args: &Args) -> Result<Plan, CommandError> {
    let plan = plan.with_steps(&loaded.scenario);
    let which = args.which(plan.steps_before_k3s());
    if !plan.steps.iter().any(|step| which.contains(&step.number)) {
        let count = support::text::count_of(plan.steps.len() as u64, "step");
        return Err(CommandError::plain(Blame::Configuration, format!("{} has {count}", loaded.scenario.name)));
    }
    Ok(plan)
}

async fn run_on_lab(args: &Args, lab: &LivingLab, plan: Plan, loaded: Loaded) -> Result<u8, CommandError> {
    let environment = |context: &str, error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, context, error)
    };
    // If a step's k3s was fetched, signal handlers are already installed, so a signal no longer kills this process.
    let mut signals = Signals::open()?;
    let supervisor = Supervisor::new().map_err(|error| environment("preparing to start processes", &error))?;
    let (sink, events) = EventSink::new();
    let reporting =
        tokio::spawn(reporter::drive(events, reporter::for_format(args.format, redactor().clone()), Vec::new()));
    let changes = changes_of(lab).await?;
    let (record, guests) = tokio::select! {
        ready = connect_guests(lab, &plan, &sink, &changes) => ready?,
        signal = signals.next() => return Err(Alarm::Interrupted { signal: signal.to_string() }.to_failure().into()),
    };
    let catalogue = load_catalogue(None)?;
    let (bell, guard) = alarm::alarm();
    let sampler = HostSampler::new(record.json_log("host.ndjson", HOST_MAX_BYTES));
    let mut pump = EvidencePump::new(Classifier::new(&catalogue), sampler, bell.clone(), sink.clone(), record.clone());
    for guest in guests.values() {
        follow(&record, &mut pump, guest).await;
    }
    let cx = Context::new(plan, sink.clone(), guard, record.clone(), pump.recorder());
    let listener = signals::listen(signals, bell, sink.clone(), supervisor.clone(), |_, _| async {});
    let which = args.which(cx.plan.steps_before_k3s());
    let mut ended = run_steps(&cx, &guests, &host_context(lab, &loaded, supervisor.clone()), which, changes).await;
    if ended.is_ok()
        && let Some(alarm) = cx.guard.alarm()
    {
        // The alarm was raised during a step with `always`, which alarms do not abort.
        ended = Err(alarm.to_failure());
    }
    listener.abort();
    drop(pump.finish().await);
    supervisor.shutdown(std::time::Duration::from_secs(3)).await;
    drop((cx, sink));
    // The reporters end once every sender of events is dropped.
    let _ = tokio::time::timeout(std::time::Duration::from_secs(5), reporting).await;
    match ended {
        Ok(()) => Ok(0),
        Err(failure) => Err(failure.into()),
    }
}

/// Reads what earlier steps have changed in a lab.
pub(super) async fn changes_of(lab: &LivingLab) -> Result<Changes, CommandError> {
    let folder = lab.dir.clone();
    let changes = blocking(move || Changes::of_lab(&folder)).await;
    changes.map_err(|error| CommandError::new(Blame::Environment, "reading what earlier steps have changed", &error))
}

/// Connects to these nodes concurrently, and returns the guests that answer, in node order. Once one has answered, the
/// others only get a short grace period, so that a dead machine does not delay every command.
///
/// # Errors
/// Returns one node's error if no node answers.
pub(super) async fn connect_any(lab: &LivingLab, nodes: &[&NodeEntry]) -> Result<Vec<Guest>, CommandError> {
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let (first, others) = select_ok(nodes.iter().map(|node| Box::pin(in_lab::connect(lab, node)))).await?;
    let limit = first.target().scaled(OTHERS_TIMEOUT);
    let others = join_all(others.into_iter().map(|other| timeout(limit, other))).await;
    let mut guests: Vec<Guest> = others.into_iter().flatten().flatten().chain([first]).collect();
    guests.sort_by_key(|guest| nodes.iter().position(|node| node.name == guest.node()));
    Ok(guests)
}

/// Creates the records, and connects to all guests that are powered on. Guests that do not answer are included too:
/// each step that uses one tries to connect again.
async fn connect_guests(
    lab: &LivingLab,
    plan: &Plan,
    sink: &EventSink,
    changes: &Changes,
) -> Result<(RunDir, BTreeMap<String, Guest>), CommandError> {
    let record = in_lab::records(&lab.dir, "steps", plan, sink).await?;
    let nodes: Vec<&NodeEntry> = lab.record.nodes.iter().filter(|node| !changes.is_off(&node.name)).collect();
    let connected = join_all(nodes.iter().map(|node| in_lab::connect(lab, node))).await;
    let (mut guests, mut silent) = (BTreeMap::new(), Vec::new());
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
        sink.warn(format!("the steps begin without {}: {}", node.name, error.chain.join(": ")));
        guests.insert(node.name.clone(), Guest::unconnected(in_lab::target(lab, node)?));
    }
    Ok((record, guests))
}

async fn run_steps(
    cx: &Context,
    guests: &BTreeMap<String, Guest>,
    host_context: &HostContext,
    which: RangeInclusive<usize>,
    changes: Changes,
) -> Result<(), Failure> {
    let steps = Steps::new(cx, None, guests, host_context, changes.clone());
    if cx.plan.members().next().is_some() {
        // Skip guests that did not answer: reading their credentials would block.
        let answering = guests.iter().filter(|(_, guest)| guest.connections() > 0);
        let answering = answering.map(|(name, guest)| (name.clone(), guest.clone())).collect();
        let found = read_access_and_members(cx, &answering, &changes);
        let access = cx.guard.race("the cluster's credentials", cx.deadline(Phase::Verify), found).await?;
        steps.access.get_or_init(|| access.into());
    }
    steps::run(&steps, which, None).await
}

async fn follow(record: &RunDir, pump: &mut EvidencePump, guest: &Guest) {
    // An error is reported when the first line is written to that folder.
    let _ = record.make_node(guest.node()).await;
    // Earlier journal entries are unrelated to these steps.
    pump.follow_journal(guest.clone(), Since::Now, std::future::ready(()));
}

fn host_context(lab: &LivingLab, loaded: &Loaded, supervisor: Supervisor) -> HostContext {
    HostContext { supervisor, lab_folder: lab.dir.clone(), folder: loaded.folder() }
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
        let (dead, alive, folder) = (Sshd::start(), Sshd::start(), tempfile::tempdir().unwrap());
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
        let (_record, guests) = connect_guests(&lab, &plan, &sink, &Changes::default()).await.unwrap();
        assert_eq!(guests.values().map(Guest::connections).collect::<Vec<_>>(), [0, 1]);
        dead.set(ConnectionMode::Open);
        std::fs::write(dead.dir.path().join("authorized"), &alive.identity.public_openssh).unwrap();
        guests["server-1"].exec_ok("true", Duration::from_secs(20)).await.unwrap();
    }

    #[test]
    fn steps_are_named_by_their_numbers() {
        let read = |text: &str| text.parse::<Numbers>().map(|numbers| numbers.0);
        assert_eq!(read("4"), Ok(4..=4));
        assert_eq!(read("2..5"), Ok(2..=5));
        assert_eq!(read("4.."), Ok(4..=usize::MAX));
        for wrong in ["", "0", "..", "5..2", "x", "1..0", "-1"] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }
}
