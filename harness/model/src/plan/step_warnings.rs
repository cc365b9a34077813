//! Warns of steps that test less than they seem to: checks that a power cut cancels, wrong clocks that a boot corrects,
//! rounds that repeat nothing, scripts for a unit that the node does not have, and removals of flags that are not set.

use crate::plan::{NodePlan, StepPlan};
use crate::scenario::steps::{Action, Fault, K3sAction, K3sStep, NodeAction, Removal, Repeat};

pub(super) fn warnings(steps: &[StepPlan], nodes: &[NodePlan]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (_, planned) in steps.iter().flat_map(StepPlan::with_inner) {
        warnings.extend(wrong_unit(planned, nodes));
        warnings.extend(removals_of_unset_flags(planned, steps, nodes));
        if planned.step.interrupts_steps() {
            warnings.extend(cancelled_checks(planned));
        }
        if matches!(planned.step.action, Action::Fault(Fault::ClockJump(_))) {
            warnings.extend(corrected_by_boot(planned));
        }
        if matches!(planned.step.action, Action::Repeat(rounds) if rounds != Repeat::Rounds(1)) {
            warnings.extend(only_in_first_round(planned));
        }
    }
    warnings
}

/// Warnings about the flags that a step removes although no node has them, and no step sets them.
fn removals_of_unset_flags(planned: &StepPlan, steps: &[StepPlan], nodes: &[NodePlan]) -> Vec<String> {
    let Some(k3s) = planned.step.action.k3s() else { return Vec::new() };
    let is_set = |flag: &String| {
        let mut k3s_steps = steps.iter().flat_map(|other| other.step.with_inner()).filter_map(|step| step.action.k3s());
        let is_on_node = |node: &NodePlan| node.without_flags(&[flag.clone()].into()) != *node;
        nodes.iter().any(is_on_node) || k3s_steps.any(|other| other.config.contains_key(flag))
    };
    let warning =
        |flag| format!("step {}: the scenario does not set `{flag}`, so removing it changes nothing", planned.number);
    k3s.removed_flags.iter().filter(|flag| !is_set(flag)).map(warning).collect()
}

/// A warning about a script that names a unit of k3s, but not the one that its node has.
fn wrong_unit(planned: &StepPlan, nodes: &[NodePlan]) -> Option<String> {
    let script = match &planned.step.action {
        Action::Run(run) => &run.script,
        Action::Probe(probe) => &probe.script,
        _ => return None,
    };
    let named = named_units(script);
    let first = named.first()?;

    // Nodes that are known only later may be any of them, so one that has the unit is enough.
    let is_named = |node: &NodePlan| named.contains(&node.k3s_unit.as_str());
    let mut with_k3s = nodes.iter().filter(|node| !node.k3s_unit.is_empty());
    let node = if planned.nodes.is_empty() && !nodes.iter().any(is_named) {
        with_k3s.next()?
    } else {
        with_k3s.find(|node| planned.nodes.contains(&node.name) && !is_named(node))?
    };
    Some(format!(
        "step {}: the script names {first}, but the unit of k3s on {} is {}",
        planned.number, node.name, node.k3s_unit
    ))
}

/// The units of k3s in a script's calls of `systemctl` and `journalctl`.
fn named_units(script: &str) -> Vec<&'static str> {
    let lines = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    let commands = lines.flat_map(|line| line.split([';', '|', '&', '(', ')']));
    let arguments = commands.flat_map(|command| {
        let words = command.split([' ', '=', '"', '\'']);
        words.skip_while(|word| !word.ends_with("systemctl") && !word.ends_with("journalctl"))
    });
    let unit =
        |word| k3s::units::ALL.into_iter().find(|unit| *unit == word || unit.strip_suffix(".service") == Some(word));
    arguments.filter_map(unit).collect()
}

/// Warnings about the checks under a power cut with `after`.
fn cancelled_checks(cut: &StepPlan) -> Vec<String> {
    let mut warnings = Vec::new();
    for (position, inner) in cut.during.iter().enumerate() {
        // The first step starts before the cut, and a script that is under way on another node runs to its end.
        let runs_to_its_end =
            position == 0 && matches!(inner.step.action, Action::Run(_)) && !may_share_node(cut, inner);
        if inner.step.action.is_check() && !runs_to_its_end {
            warnings.push(format!(
                "step {}: the power cut may cancel `{}`, which then checks nothing; move the check behind the cut, or \
                 remove `after` to run it while the power is off",
                cut.number, inner.step.name
            ));
        }
    }
    warnings
}

/// A warning about the first step under a `clock` fault that boots one of its machines.
fn corrected_by_boot(jump: &StepPlan) -> Option<String> {
    let boots = |inner: &StepPlan| matches!(inner.step.action, Action::Node(_)) || inner.step.cuts_power();
    let mut inner = jump.with_inner().into_iter().map(|(_, inner)| inner);
    let boot = inner.find(|inner| boots(inner) && may_share_node(jump, inner))?;
    Some(format!(
        "step {}: a machine boots with the time of its hardware clock, so `{}` undoes `{}`; to boot with a wrong time, \
         use `node: off` with `hardware_clock`",
        jump.number, boot.step.name, jump.step.name
    ))
}

/// Whether two steps may act on the same node. The nodes that a variable names are not known yet.
fn may_share_node(one: &StepPlan, other: &StepPlan) -> bool {
    one.nodes.is_empty() || other.nodes.is_empty() || one.nodes.iter().any(|node| other.nodes.contains(node))
}

/// Warnings about the steps under a `repeat` that leave a state which no other step of the round changes.
fn only_in_first_round(repeat: &StepPlan) -> Vec<String> {
    let round: Vec<&StepPlan> = repeat.with_inner().into_iter().skip(1).map(|(_, inner)| inner).collect();
    let mut warnings = Vec::new();
    for inner in &round {
        let Some(change) = LastingChange::of(&inner.step.action) else { continue };
        // A variable may name other nodes in each round.
        let has_known_nodes = !inner.nodes.is_empty();
        if has_known_nodes && !round.iter().any(|other| change.is_undone_by(other, inner)) {
            let (does, undoing) = change.effect_and_undo();
            warnings.push(format!(
                "step {}: only the first round of `repeat` {does}, in `{}`; add {undoing} to the round, or repeat the \
                 whole run with `harness detect`",
                repeat.number, inner.step.name
            ));
        }
    }
    warnings
}

/// What a step changes for good, so that it has nothing left to change if it runs again.
#[derive(Clone, Copy)]
enum LastingChange {
    ShutDown,
    SwitchOff,
    SwitchOn,
    Stop,
    Start,
    Join,
    Leave,
    Upgrade,
    Configure,
    Apply,
    Delete,
    Import,
}

impl LastingChange {
    fn of(action: &Action) -> Option<Self> {
        match action {
            Action::Node(NodeAction::Shutdown) => Some(Self::ShutDown),
            Action::Node(NodeAction::Off) => Some(Self::SwitchOff),
            Action::Node(NodeAction::On) => Some(Self::SwitchOn),
            Action::Node(
                NodeAction::Reboot | NodeAction::MayReboot | NodeAction::MustReboot | NodeAction::Disks(_),
            ) => None,
            Action::K3s(k3s) if k3s.refusal.is_some() => None,
            Action::K3s(k3s) => match k3s.action {
                K3sAction::Stop => Some(Self::Stop),
                K3sAction::Start => Some(Self::Start),
                K3sAction::Join => Some(Self::Join),
                K3sAction::Leave => Some(Self::Leave),
                K3sAction::Upgrade => Some(Self::Upgrade),
                K3sAction::Configure => Some(Self::Configure),
                K3sAction::Restart | K3sAction::Rejoin | K3sAction::RotateCertificates => None,
                K3sAction::Snapshot | K3sAction::Restore => None,
            },
            Action::Apply(_) => Some(Self::Apply),
            Action::Delete(Removal::Manifests(_)) => Some(Self::Delete),
            // A controller may create the object again.
            Action::Delete(Removal::Object(_)) => None,
            Action::Images(_) => Some(Self::Import),
            Action::Wait(_) | Action::Run(_) | Action::Host(_) | Action::Files(_) => None,
            Action::Fault(_) | Action::Probe(_) | Action::Repeat(_) | Action::Include(_) => None,
        }
    }

    /// What the step does, and a step that would undo it.
    fn effect_and_undo(self) -> (&'static str, &'static str) {
        match self {
            Self::ShutDown => ("shuts a node down", "`node: on`"),
            Self::SwitchOff => ("cuts the power", "`node: on`"),
            Self::SwitchOn => ("switches a node on", "`node: off`"),
            Self::Stop => ("stops k3s", "`k3s: start`"),
            Self::Start => ("starts k3s", "`k3s: stop`"),
            Self::Join => ("adds a node", "`k3s: leave`"),
            Self::Leave => ("removes a node", "`k3s: join`"),
            Self::Upgrade => ("changes the version of k3s", "an upgrade to another version"),
            Self::Configure => ("changes k3s's flags", "`k3s: configure` with other values"),
            Self::Apply => ("changes the objects", "`delete`"),
            Self::Delete => ("deletes the objects", "`apply`"),
            Self::Import => ("adds the images", "a step that removes them"),
        }
    }

    /// Whether the step `other` may undo this change, which the step `own` makes.
    fn is_undone_by(self, other: &StepPlan, own: &StepPlan) -> bool {
        use K3sAction::{Configure, Join, Leave, Restore, Snapshot, Stop, Upgrade};

        let action = &other.step.action;
        let k3s = action.k3s();
        let is_k3s = |wanted: K3sAction| k3s.is_some_and(|k3s| k3s.action == wanted);
        let differs =
            |same: fn(&K3sStep, &K3sStep) -> bool| k3s.zip(own.step.action.k3s()).is_some_and(|(a, b)| !same(a, b));
        let is_script = action.program().is_some();
        let on_same_node = may_share_node(own, other);
        let switches_on = matches!(action, Action::Node(NodeAction::On) | Action::Fault(Fault::PowerCut));

        match self {
            Self::ShutDown | Self::SwitchOff => on_same_node && switches_on,
            Self::SwitchOn => {
                on_same_node
                    && matches!(action, Action::Node(NodeAction::Shutdown | NodeAction::Off | NodeAction::MayReboot))
            }
            Self::Stop => {
                let boots = switches_on
                    || matches!(
                        action,
                        Action::Node(NodeAction::Reboot | NodeAction::MayReboot | NodeAction::MustReboot)
                    );
                let starts = k3s.is_some_and(|k3s| !matches!(k3s.action, Stop | Leave | Snapshot));
                is_script || is_k3s(Restore) || (on_same_node && (boots || starts))
            }
            Self::Start => {
                let is_refused = k3s.is_some_and(|k3s| k3s.refusal.is_some());
                is_script || (on_same_node && (is_k3s(Stop) || is_refused))
            }
            Self::Join => is_k3s(Restore) || (on_same_node && (is_k3s(Leave) || other.step.replaces_root())),
            Self::Leave => is_k3s(Restore) || (on_same_node && is_k3s(Join)),
            Self::Upgrade => on_same_node && is_k3s(Upgrade) && differs(|a, b| a.to == b.to),
            Self::Configure => {
                on_same_node
                    && is_k3s(Configure)
                    && differs(|a, b| (&a.config, &a.removed_flags) == (&b.config, &b.removed_flags))
            }
            Self::Apply | Self::Delete => {
                let changes_objects = matches!(action, Action::Apply(_) | Action::Delete(_));
                is_script || is_k3s(Restore) || (changes_objects && *action != own.step.action)
            }
            Self::Import => is_script,
        }
    }
}

#[cfg(test)]
mod tests {
    use camino::Utf8Path;
    use serde_json::{Value, json};

    use crate::plan::plan;
    use crate::plan::testing::{inputs, shipped};
    use crate::scenario::{Loaded, load};

    /// The plan's warnings about a scenario's only step.
    fn warnings(step: &Value) -> Vec<String> {
        let mut loaded = shipped("simple");
        loaded.scenario.steps = serde_json::from_value(json!([step])).unwrap();
        let plan = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
        plan.warnings.into_iter().filter(|warning| warning.starts_with("step 1: ")).collect()
    }

    #[test]
    fn a_script_for_another_unit_of_k3s_is_warned_of() {
        assert_eq!(
            warnings(&json!({"run": "sync && sudo systemctl stop k3s"})),
            ["step 1: the script names k3s.service, but the unit of k3s on server-1 is k3s-server.service"]
        );
        for (script, on, count) in [
            ("journalctl --unit=k3s.service | tail", "all", 1),
            ("/bin/systemctl restart 'k3s-agent'", "leader", 1),
            ("systemctl restart k3s-server", "leader", 0),
            ("systemctl stop k3s || systemctl stop k3s-server.service", "all", 0),
            ("systemctl stop 'k3s*'; k3s --version", "all", 0),
            ("# systemctl stop k3s\nsystemctl status | grep k3s", "all", 0),
        ] {
            assert_eq!(warnings(&json!({"run": script, "on": on})).len(), count, "{script}");
        }
    }

    #[test]
    fn the_removal_of_a_flag_that_is_not_set_is_warned_of() {
        assert_eq!(
            warnings(&json!({"k3s": "configure", "config": {"cluster-init": null, "node-taint": []}})),
            ["step 1: the scenario does not set `node-taint`, so removing it changes nothing"]
        );
    }

    fn cut(during: &Value) -> Value {
        json!({"node": "off", "on": "server-2", "after": "2s", "during": during})
    }

    #[test]
    fn a_check_that_a_power_cut_may_cancel_is_warned_of() {
        let lost = json!({"wait": "node/server-2", "for": "Ready=Unknown", "name": "the node is lost"});
        assert_eq!(
            warnings(&cut(&json!([lost]))),
            [
                "step 1: the power cut may cancel `the node is lost`, which then checks nothing; move the check behind the \
              cut, or remove `after` to run it while the power is off"
            ]
        );

        let expects = |node: &str| json!({"run": "date", "on": node, "expect": {"output": "2"}});
        for (during, count) in [
            (json!([{"wait": "cluster"}]), 1),
            (json!([expects("server-2")]), 1),
            (json!([{"run": "date", "on": "server-2", "hold": "5s"}]), 1),
            (json!([{"host": "false", "expect": {"failure": ""}}, {"host": "pytest", "junit": "a.xml"}]), 2),
            (json!([expects("server-1")]), 0),
            (json!([{"k3s": "restart"}, expects("server-1")]), 1),
            (json!([{"run": "./install", "on": "server-2"}, {"host": "./install"}, {"k3s": "restart"}]), 0),
        ] {
            assert_eq!(warnings(&cut(&during)).len(), count, "{during}");
        }

        assert_eq!(warnings(&json!({"repeat": 2, "during": [cut(&json!([lost]))]})).len(), 1);
        for cancels_nothing in [
            json!({"node": "off", "on": "server-2", "during": [lost]}),
            json!({"node": "pause", "on": "server-2", "after": "2s", "for": "1m", "during": [lost]}),
        ] {
            assert_eq!(warnings(&cancels_nothing), [""; 0]);
        }
    }

    #[test]
    fn no_shipped_scenario_or_steps_are_warned_of() {
        let scenarios = Utf8Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios");
        let mut with_cuts = 0;
        for folder in ["", "bugs", "example", "failure-modes", "operations", "outages", "steps"] {
            for entry in scenarios.join(folder).read_dir_utf8().unwrap() {
                let file = entry.unwrap().into_path();
                let text = std::fs::read_to_string(&file).unwrap_or_default();
                if !text.contains(" after: ") && !text.contains("repeat: ") {
                    continue;
                }
                let loaded =
                    if folder == "steps" { including(&file) } else { load(file.as_str(), &scenarios).unwrap() };
                let plan = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
                assert_eq!(super::warnings(&plan.steps, &plan.nodes), [""; 0], "{file}");
                with_cuts += 1;
            }
        }
        assert!(with_cuts > 0);
    }

    /// A scenario that includes this file of shipped steps.
    fn including(file: &Utf8Path) -> Loaded {
        let folder = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(folder.path()).unwrap().join("mine.yaml");
        let head = "name: mine\nprofile: simple\nnodes: [{name: server-1, role: server}]";
        std::fs::write(&path, format!("{head}\nsteps: [{{include: {}}}]", file.file_stem().unwrap())).unwrap();
        load(path.as_str(), Utf8Path::new("/nonexistent")).unwrap()
    }

    #[test]
    fn a_repeat_whose_later_rounds_change_nothing_is_warned_of() {
        let upgrade = |to: &str| json!({"k3s": "upgrade", "to": to, "name": "upgrade"});
        assert_eq!(
            warnings(&json!({"repeat": "1h", "during": [cut(&json!([upgrade("file:new")]))]})),
            ["step 1: only the first round of `repeat` changes the version of k3s, in `upgrade`; add an upgrade to \
              another version to the round, or repeat the whole run with `harness detect`"]
        );
        assert_eq!(warnings(&json!({"repeat": 1, "during": [upgrade("file:new")]})), [""; 0]);

        let node = |action: &str, on: &str| json!({"node": action, "on": on});
        let k3s = |action: &str| json!({"k3s": action, "on": "server-2"});
        let configure = |debug: bool| json!({"k3s": "configure", "config": {"debug": debug}});
        let script = json!({"run": "true"});
        for (round, count) in [
            (json!([upgrade("file:new"), script]), 1),
            (json!([upgrade("file:new"), upgrade("file:old")]), 0),
            (json!([configure(true)]), 1),
            (json!([configure(true), configure(false)]), 0),
            (json!([node("off", "server-2"), script]), 1),
            (json!([node("off", "server-2"), node("on", "server-1")]), 2),
            (json!([node("off", "server-2"), node("on", "server-2")]), 0),
            (json!([{"node": "off", "on": "server-2", "during": [script]}]), 0),
            (json!([node("off", "$LEADER")]), 0),
            (json!([k3s("stop")]), 1),
            (json!([cut(&json!([k3s("start")]))]), 1),
            (json!([k3s("stop"), cut(&json!([k3s("start")]))]), 0),
            (json!([k3s("stop"), node("reboot", "server-2")]), 0),
            (json!([k3s("leave")]), 1),
            (json!([k3s("leave"), k3s("join")]), 0),
            (json!([{"apply": "app.yaml"}]), 1),
            (json!([{"apply": "app.yaml"}, {"delete": "app.yaml"}]), 0),
            (json!([{"apply": "app.yaml"}, script]), 0),
            (json!([{"images": "app.tar"}]), 1),
            (json!([{"delete": "pod/web-0"}, k3s("restart"), k3s("rotate-certificates"), {"wait": "cluster"}]), 0),
        ] {
            assert_eq!(warnings(&json!({"repeat": 3, "during": round})).len(), count, "{round}");
        }
    }
}
