//! Tests of how steps are read: their names, errors and conditions.

use super::*;
use support::text::yaml;

fn steps(text: &str) -> Result<Vec<Step>, String> {
    yaml::parse::<Vec<Step>>(text, "steps.yaml").map_err(|error| error.to_string())
}

fn refusal(text: &str) -> String {
    let error = steps(text).expect_err(text);
    error.lines().next().unwrap_or_default().to_owned()
}

#[test]
fn default_names_describe_the_step() {
    let text = "
- apply: [app.yaml, extra/]
- wait: deployment/app
  for: Available
- {run: \"curl -fsS http://localhost\\nexit 1\", on: all}
- host: pytest tests/
- k3s: restart
- {node: reboot, on: agent-1}
- {files: [{path: /etc/app.conf, content: a}]}
- wait: cluster
- {wait: pods, selector: app=web, namespace: shop, for: Ready}
- {delete: pod/web, namespace: shop}
- {node: 'off', on: $LEADER}
- {name: the app answers, run: 'true', on: [server-1, server-2], always: true}
";
    let names: Vec<String> = steps(text).unwrap().into_iter().map(|step| step.name).collect();
    assert_eq!(
        names,
        [
            "apply app.yaml extra/",
            "wait deployment/app for Available",
            "run curl -fsS http://localhost",
            "host pytest tests/",
            "k3s restart",
            "node reboot",
            "files /etc/app.conf",
            "wait cluster",
            "wait pods with app=web in shop for Ready",
            "delete pod/web in shop",
            "node off on $LEADER",
            "the app answers",
        ]
    );
}

#[test]
fn conditions_are_understood_as_kubectl_spells_them() {
    let action = |condition: &str| {
        let step = steps(&format!("- wait: deployment/app\n  for: {condition}")).unwrap().remove(0);
        format!("{:?}", step.action)
    };
    for (written_as, meant) in [
        ("available", "Available"),
        ("condition=Available", "Available"),
        ("ready=false", "Ready=False"),
        ("delete", "Absent"),
        ("Create", "Present"),
        ("jsonpath='{.status.phase}'=Running", "'{.status.phase}=Running'"),
        ("jsonpath='{.status.phase}=Running'", "'{.status.phase}=Running'"),
        ("jsonpath={.status.podIP}", "'{.status.podIP}'"),
        ("'{.status.phase}=\"Running\"'", "'{.status.phase}=Running'"),
        ("example.org/warm", "example.org/warm"),
    ] {
        assert_eq!(action(written_as), action(meant), "{written_as}");
    }
}

#[test]
fn invalid_steps_are_rejected_with_their_location() {
    for (text, expected) in [
        ("- {name: nothing}", "steps.yaml:1:3: the step has no verb"),
        ("- {run: a, wait: cluster}", "steps.yaml:1:3: a step can have only one verb"),
        ("- run: a\n- run: b\n  junit: x.xml", "steps.yaml:2:3: `junit` cannot be used with `run`"),
        ("- {node: reboot}", "steps.yaml:1:3: `node` requires `on`"),
        ("- {node: explode, on: all}", "steps.yaml:1:10: .[0].node: unknown variant `explode`"),
        ("- {wait: deployment/app}", "steps.yaml:1:3: `wait` requires `for`"),
        ("- {wait: deployment, for: Ready}", "steps.yaml:1:3: `wait: deployment` requires either a name"),
        ("- {wait: cluster, for: Ready}", "steps.yaml:1:3: `for` cannot be used with `wait: cluster`"),
        ("- {wait: pod/a, for: \"{.status.phase=Running\"}", "steps.yaml:1:3: missing `}` in `{.status.phase=Running`"),
        ("- {wait: pod/a, for: .status.phase=Running}", "steps.yaml:1:3: invalid condition `.status.phase=Running`"),
        ("- {wait: pod/a, for: .status.podIP}", "steps.yaml:1:3: invalid condition `.status.podIP`"),
        (
            "- {wait: pod/a, for: phase=Running}",
            "steps.yaml:1:3: invalid status in `phase=Running` (to match a field, write {.status.phase}=",
        ),
        ("- {wait: pod/a, for: jsonpath=.status.phase}", "steps.yaml:1:3: invalid status in `jsonpath=.status.phase`"),
        ("- {wait: pod/a, for: Present=False}", "steps.yaml:1:3: unexpected value in `Present=False`"),
        ("- {wait: daemonset/a, for: available}", "steps.yaml:1:3: `daemonset` never has the condition Available"),
        ("- {wait: pvc/a, for: Bound}", "steps.yaml:1:3: `pvc` never has the condition Bound"),
        ("- {run: ''}", "steps.yaml:1:3: `run` requires a command"),
        ("- {run: a, within: soon}", "steps.yaml:1:20: .[0]: invalid duration `soon`"),
        ("- {run: a, save_as: 1x}", "steps.yaml:1:3: invalid variable name `1x`"),
        (
            "- run: a\n- {run: id -u app, save_as: UID}",
            "steps.yaml:2:3: `save_as: UID` is not allowed because bash sets $UID itself",
        ),
        ("- {k3s: snapshot, save_as: PPID}", "steps.yaml:1:3: `save_as: PPID` is not allowed"),
        ("- {run: a, expect: {}}", "steps.yaml:1:3: `expect` requires `output` or `failure`"),
        ("- {k3s: upgrade}", "steps.yaml:1:3: `to` is required for `k3s: upgrade`"),
        ("- {k3s: restart, from: /a}", "steps.yaml:1:3: `from` cannot be used with `k3s: restart`"),
        ("- {include: restart, within: 1m}", "steps.yaml:1:3: `within` cannot be used with `include`"),
        (
            "- {unplug: eth1, on: a, within: 1m, during: [{run: x}]}",
            "steps.yaml:1:3: `within` cannot be used with `unplug`",
        ),
        (
            "- {unplug: eth1, on: a, during: [{run: x, always: true}]}",
            "steps.yaml:1:3: `always` is not allowed under `during`",
        ),
        ("- {wait: pod/a, for: '{.status[}=b'}", "steps.yaml:1:3: invalid JSONPath `{.status[}`"),
        ("- {k3s: join}", "steps.yaml:1:3: `k3s: join` requires `on`"),
        ("- {k3s: stop, token: $A}", "steps.yaml:1:3: `token` cannot be used with `k3s: stop`"),
        ("- {k3s: join, on: a, token: secret}", "steps.yaml:1:3: `token` cannot be a literal value"),
        ("- {k3s: restart, to: 'file:./k3s'}", "steps.yaml:1:3: `to` cannot be used with `k3s: restart`"),
        ("- {delete: pod, namespace: a}", "steps.yaml:1:3: `delete: pod` must name an object"),
        ("- {unplug: eth1, on: server-1}", "steps.yaml:1:3: `unplug` requires `during`"),
        ("- {k3s: stop, expect: {failure: ''}}", "steps.yaml:1:3: `expect` cannot be used with `k3s: stop`"),
        ("- {k3s: restart, expect: {output: a}}", "steps.yaml:1:3: in a `k3s` step, `expect` only supports `failure`"),
        (
            "- {slow: eth1, on: a, during: [{run: a}]}",
            "steps.yaml:1:3: `slow` requires a NIC and at least one of `delay`, `loss` and `rate`",
        ),
        ("- {slow: eth1, loss: 5, on: a, during: [{run: a}]}", "steps.yaml:1:3: invalid loss `5`"),
        ("- {slow: eth1, rate: fast, on: a, during: [{run: a}]}", "steps.yaml:1:3: invalid rate `fast`"),
        ("- {wait: node/$, for: Ready}", "steps.yaml:1:3: invalid object `node/$`"),
        (
            "- {k3s: leave, on: $A}",
            "steps.yaml:1:3: `on: $A` cannot be used with `k3s: leave`: the cluster's members at each step must be known",
        ),
        (
            "- {k3s: configure, config: {debug: true}, on: $A}",
            "steps.yaml:1:3: `on: $A` cannot be used with `k3s: configure`: the nodes' roles",
        ),
        ("- {runs: a}", "steps.yaml:1:10: .[0]: unknown field `runs`"),
    ] {
        let error = refusal(text);
        assert!(error.starts_with(expected), "{text}\n  {error}\n  {expected}");
    }
}

#[test]
fn slow_links_translate_to_tc_arguments() {
    let text = "- {slow: eth1, delay: 100ms, loss: 0.5%, rate: 10mbit, on: all, during: [{run: a}]}";
    let Action::Fault(Fault::Slow(slow)) = &steps(text).unwrap()[0].action else { panic!("another action") };
    assert_eq!(slow.netem(), "netem delay 100000us loss 0.5% rate 10mbit limit 250");
    let queue = |rate: Option<&str>| Slow { rate: rate.map(str::to_owned), ..slow.clone() }.netem();
    assert!(queue(None).ends_with(" limit 100000"));
    assert!(queue(Some("512kbit")).ends_with(" limit 20"));
    assert!(queue(Some("1.5gbit")).ends_with(" limit 37500"));
}

#[test]
fn steps_round_trip_through_serde() {
    let text = "- {name: a, run: echo $IP, on: agents, within: 3m, save_as: B, environment: [C=d, SECRET]}";
    let read = steps(text).unwrap();
    let written = serde_json::to_string(&read).unwrap();
    assert_eq!(serde_json::from_str::<Vec<Step>>(&written).unwrap(), read);
    let Action::Run(run) = &read[0].action else { panic!("another action") };
    assert_eq!(run.program_options.secrets, ["SECRET"]);
    assert_eq!(run.program_options.variables, [("C".to_owned(), "d".to_owned())]);
    assert_eq!(read[0].on, OnNodes::Agents);
}

fn condition(text: &str) -> Condition {
    let steps = steps(&format!("- {{wait: pod/a, for: {text:?}}}")).unwrap();
    let Action::Wait(WaitTarget::Object(wait)) = &steps[0].action else { panic!("another action") };
    wait.condition.clone()
}

#[test]
fn conditions_are_read_as_kubectl_writes_them() {
    assert_eq!(condition("Ready"), Condition::Ready);
    assert_eq!(condition("Ready=False"), Condition::Status { kind: "Ready".to_owned(), value: "False".to_owned() });
    let phase = Condition::Field { path: ".status.phase".to_owned(), value: Some("Running".to_owned()) };
    assert_eq!(condition("{.status.phase}=Running"), phase);
}

#[test]
fn equivalent_node_ready_conditions_are_recognized() {
    let implies_ready_node = |text: &str| condition(text).implies_ready_node();
    for ready in [
        "Ready",
        "Ready=True",
        "{.status.conditions[?(@.type==\"Ready\")].status}=True",
        "{.status.conditions[?(@.type=='Ready' && @.status=='True')]}",
        "{.status.conditions[-1:].status}=True",
    ] {
        assert!(implies_ready_node(ready), "{ready}");
    }
    for other in [
        "Ready=False",
        "Present",
        "{.status.conditions[?(@.type==\"Ready\")].status}=Unknown",
        "{.status.conditions[?(@.type==\"MemoryPressure\")].status}=False",
        "{.status.conditions}",
        "{.status.conditions[*].status}=True",
        "{.metadata.labels.zone}=a",
    ] {
        assert!(!implies_ready_node(other), "{other}");
    }
}
