//! Tests of the errors for steps that cannot work in their order, because a node has not joined yet or has left.

use super::*;

const LATER: &str = "server-2, role: server, joins: later";

/// The scenario with a second server that joins later, and these steps.
fn with_steps(steps: &[&str]) -> String {
    let steps = steps.iter().map(|step| format!("  - {step}\n")).collect::<String>();
    SCENARIO.replace("server-2, role: server", LATER).replace("settle_ms: 5000\n", &format!("steps:\n{steps}"))
}

#[test]
fn what_cannot_work_in_the_order_of_the_steps() {
    let join = "{k3s: join, on: server-2}";
    let seen = [
        &["{k3s: restart, on: server-2}"][..],
        &["{images: a.tar, on: server-2}"],
        &["{run: a, on: agents}"],
        &["{k3s: join, on: server-1}"],
        &[join, "{k3s: join, on: servers}"],
        &[join, "{unplug: eth1, on: server-1, during: [{k3s: join, on: server-2}]}"],
        &["{k3s: leave, on: server-1}"],
        &[join, "{k3s: leave, on: servers}"],
        &[join, "{k3s: leave, on: server-1}", "{include: rejoin}"],
        &[join, "{k3s: leave, on: server-1}", "{k3s: restart, on: [server-1, server-2]}"],
    ]
    .map(|steps| Folder::new(&with_steps(steps), None).refusal());
    insta::assert_snapshot!(seen.join("\n\n"));
    for steps in [
        &[join, "{k3s: leave, on: server-1}", "{k3s: restart}", "{k3s: join, on: all}", "{include: rejoin}"][..],
        &["{k3s: upgrade, on: server-2, to: 'release:v1.35.1+k3s1'}", join],
        &["{k3s: join, on: server-2, expect: {failure: ''}}", join],
        &["{run: a, on: server-2}", "{node: reboot, on: server-2}"],
    ] {
        let loaded = Folder::new(&with_steps(steps), None).load();
        assert!(loaded.is_ok(), "{steps:?}: {}", loaded.unwrap_err());
    }
}

#[test]
fn steps_on_a_switched_off_machine_are_rejected() {
    let off = "{node: off, on: server-2}";
    let loaded = |steps: &[&str]| Folder::new(&with_steps(steps), None).load().map_err(|error| error.to_string());
    for step in
        ["{run: a, on: server-2}", "{files: [{path: /a, content: b}], on: server-2}", "{node: reboot, on: server-2}"]
    {
        assert!(loaded(&[off, step]).unwrap_err().contains("`server-2` is powered off at this step"), "{step}");
        loaded(&[off, "{node: on, on: server-2}", step]).unwrap();
    }
    loaded(&[off, "{run: a, on: server-2, always: true}"]).unwrap();
}

#[test]
fn steps_that_need_the_cluster_or_its_api_are_rejected_while_off() {
    let loaded = |steps: &[&str]| {
        let both = with_steps(steps).replace(", joins: later", "");
        let both = both.replace("steps:\n", "  - {name: agent-1, role: agent}\nsteps:\n");
        Folder::new(&both, None).load().map_err(|error| error.to_string())
    };
    let [one, both, on] = ["{node: off, on: server-1}", "{node: off, on: servers}", "{node: on, on: server-1}"];
    let restore = "{k3s: restore, from: /snapshot, on: server-2}";
    let refused = loaded(&[one, restore]).unwrap_err();
    assert!(refused.contains("cluster member `server-1` is powered off at this step"), "{refused}");
    loaded(&[one, on, restore]).unwrap();
    for step in ["{wait: pod/a, for: Ready}", "{delete: pod/a}"] {
        let refused = loaded(&[both, step]).unwrap_err();
        assert!(refused.contains("all control plane servers are powered off at this step"), "{refused}");
        loaded(&[one, step]).unwrap();
        loaded(&[both, on, step]).unwrap();
    }
    // An agent that cannot start without its servers may be what is tested.
    let agent = "{k3s: restart, on: agent-1, expect: {failure: refused}}";
    loaded(&[both, agent]).unwrap();
    // Without `on`, a step targets the first server that is on.
    loaded(&[one, "{run: a}", "{k3s: snapshot}"]).unwrap();
    assert!(loaded(&[both, "{run: a}"]).unwrap_err().contains("`server-1` is powered off at this step"));
}

#[test]
fn a_step_that_would_fail_for_sure_is_refused_with_its_place() {
    let save = "{k3s: snapshot, save_as: GOOD}";
    let folder = |steps: &[&str], included: &str| {
        let folder = Folder::new(&with_steps(steps), None);
        std::fs::write(folder.path().join("scenarios/mine.yaml"), format!("steps:\n  - {included}\n")).unwrap();
        folder
    };
    let seen = [
        folder(&["{k3s: restore, from: $GOOD}", save], save),
        folder(&["{include: mine.yaml}"], "{run: a, on: $GOOD}"),
        folder(&["{unplug: eth7, on: server-1, during: [{run: a}]}"], save),
    ]
    .map(|folder| folder.refusal());
    insta::assert_snapshot!(seen.join("\n\n"));
    for fine in ["{k3s: restore, from: $GOOD}", "{delete: pod/$GOOD}", "{run: a, on: $GOOD}"] {
        folder(&["{include: mine.yaml}", fine], save).load().unwrap();
    }
}

#[test]
fn a_name_that_nothing_saves_causes_a_warning() {
    let (save, expect) = ("{run: a, save_as: A}", "{run: echo $B, expect: {output: $A $A $$C}}");
    let warnings = |steps: &[&str]| Folder::new(&with_steps(steps), None).load().unwrap().scenario.file_warnings;
    let [warning] = &warnings(&[expect])[..] else { panic!("expected one warning") };
    assert!(warning.contains("lab.yaml:8:"), "{warning}");
    assert!(warning.ends_with(": no earlier step saves $A, so it stays as it is written"), "{warning}");
    let later = [
        "{apply: $A.yaml}",
        "{images: $A.tar}",
        "{files: [{path: $A/a, from: $A}]}",
        "{unplug: $A, on: server-1, for: 1s}",
        "{partition: server-1, from: $A, for: 1s}",
    ];
    assert_eq!(warnings(&[&[save, expect][..], &later].concat()), [""; 0]);

    let refusal = |steps: &[&str]| Folder::new(&with_steps(steps), None).refusal();
    assert!(refusal(&[expect, save]).contains("no earlier step saves $A"));
    later.iter().for_each(|step| assert!(refusal(&[step]).contains("no earlier step saves $A"), "{step}"));
    assert!(refusal(&[save, "{run: a, on: [server-9, $A]}"]).contains("unknown node `server-9`"));
}

#[test]
fn waiting_for_the_cluster_is_rejected_while_a_member_is_off() {
    let (join, off, wait) = ("{k3s: join, on: server-2}", "{node: off, on: server-2}", "{wait: cluster}");
    let loaded = |steps: &[&str]| Folder::new(&with_steps(steps), None).load().map_err(|error| error.to_string());
    let refused = loaded(&[join, off, wait]).unwrap_err();
    assert!(refused.contains("cluster member `server-2` is powered off at this step"), "{refused}");
    loaded(&[join, off, "{node: on, on: server-2}", wait]).unwrap();
    let agent = with_steps(&[join, off, "{k3s: leave, on: server-2}", wait])
        .replace("server-2, role: server", "server-2, role: agent");
    Folder::new(&agent, None).load().unwrap();
    loaded(&[off, wait]).unwrap();
    loaded(&[join, off, "{wait: cluster, always: true}"]).unwrap();
}

#[test]
fn steps_with_variable_targets_do_not_invalidate_later_steps() {
    let save = ["{run: a, save_as: A}", "{run: a, save_as: B}"];
    let loaded = |steps: &[&str]| {
        Folder::new(&with_steps(&[&save, steps].concat()), None).load().map_err(|error| error.to_string())
    };
    let run = "{run: a, on: server-2}";
    loaded(&["{node: off, on: $A}", run, "{node: reboot, on: $A}", "{k3s: restart, on: $A}", "{k3s: restart}"])
        .unwrap();
    loaded(&["{node: off, on: server-2}", "{node: on, on: $A}", run]).unwrap();
    loaded(&["{unplug: eth1, on: $A, during: [{run: a, on: $B}, {files: [{path: /a, content: b}], on: $B}]}"]).unwrap();
}

#[test]
fn who_can_join_first_and_later() {
    let server = "server-1, role: server";
    let seen = scenario_refusals(&[
        (server, "server-1, role: server, joins: later"),
        ("server-2, role: server", "server-2, role: helper, joins: later"),
        ("server-2, role: server", "server-2, role: server, joins: never"),
        ("server-2, role: server", "server-2, role: server, joins: first"),
        ("server-2, role: server", "server-2, role: agent, joins: first"),
    ]);
    insta::assert_snapshot!(seen);
}

#[test]
fn a_server_on_sqlite_goes_over_to_etcd_before_others_join() {
    let sqlite = |steps: &[&str]| with_steps(steps).replace("steps:", "datastore: sqlite\nsteps:");
    let (etcd, join) = ("{k3s: configure, config: {cluster-init: true}}", "{k3s: join, on: server-2}");
    assert!(Folder::new(&sqlite(&[etcd, join, "{k3s: snapshot}"]), None).load().is_ok());
    let seen =
        [&[join][..], &["{k3s: snapshot}", etcd], &[etcd, etcd], &["{k3s: configure, config: {cluster-init: false}}"]]
            .map(|steps| Folder::new(&sqlite(steps), None).refusal());
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn machines_without_a_cluster_have_no_use_for_what_is_of_k3s() {
    let helpers = SCENARIO.replace("role: server", "role: helper");
    let s = "settle_ms: 5000";
    let steps = "steps: [{host: ansible-playbook site.yml}, {run: a, on: all}]";
    let seen = [
        "token: a-token-of-ours",
        "k3s_config: {debug: true}",
        "before_k3s: [{host: a}]",
        "steps: [{wait: cluster}]",
        "steps: [{run: a}]",
        "steps: [{k3s: join, on: server-1}]",
        steps,
    ]
    .map(|line| Folder::new(&helpers.replace(s, line), None).refusal());
    insta::assert_snapshot!(seen.join("\n\n"));
    assert!(Folder::new(&helpers.replace(s, &steps.replace("all", "helpers")), None).load().is_ok());
}

#[test]
fn servers_leave_only_while_a_majority_is_on() {
    let server = |number: u32| format!("  - {{name: server-{number}, role: server}}\n");
    let loaded = |servers: u32, steps: &[&str]| {
        let nodes = (1..=servers).map(server).collect::<String>();
        let steps = steps.iter().map(|step| format!("  - {step}\n")).collect::<String>();
        let head = "name: lab\ndescription: a lab\nprofile: simple\n";
        let loaded = Folder::new(&format!("{head}nodes:\n{nodes}steps:\n{steps}"), None).load();
        loaded.map(drop).map_err(|error| error.to_string())
    };
    let (off, leaves) = ("{node: off, on: server-2}", "{k3s: leave, on: server-2}");
    for (servers, steps) in [
        (2, &[off, leaves][..]),
        (3, &[off, "{k3s: leave, on: server-3}"]),
        (3, &[off, "{k3s: rejoin, on: server-3}"]),
        (4, &["{node: off, on: [server-1, server-2]}", leaves]),
    ] {
        let error = loaded(servers, steps).unwrap_err();
        assert!(error.contains("too few servers are powered on for an etcd quorum"), "{steps:?}: {error}");
    }
    assert_eq!(loaded(2, &[leaves]), Ok(()));
    assert_eq!(loaded(3, &[off, leaves, "{k3s: leave, on: server-3}"]), Ok(()));
}

#[test]
fn restore_without_a_snapshot_drops_switched_off_members() {
    let (join, off) = ("{k3s: join, on: server-2}", "{node: off, on: server-1}");
    let loaded = |steps: &[&str]| Folder::new(&with_steps(steps), None).load().map_err(|error| error.to_string());
    let alone = "{k3s: restore, on: server-2}";
    loaded(&[join, off, alone, "{wait: cluster}", "{node: on, on: server-1}", "{k3s: join, on: server-1}"]).unwrap();
    let refused = loaded(&[join, off, alone, "{k3s: restart, on: server-1}"]).unwrap_err();
    assert!(refused.contains("`server-1` is powered off at this step"), "{refused}");
    let refused = loaded(&[alone]).unwrap_err();
    assert!(refused.contains("`server-2` is not in the cluster at this step"), "it has no data: {refused}");
    loaded(&["{k3s: restore, on: server-2, from: /a}"]).unwrap();
}

#[test]
fn a_node_that_is_off_may_be_deleted_and_is_a_member_again_when_it_boots() {
    let (join, off) = ("{k3s: join, on: server-2}", "{node: off, on: server-2}");
    let (on, check) = ("{node: on, on: all}", "{wait: cluster}");
    let load = |steps: &[&str]| Folder::new(&with_steps(&[&[join], steps].concat()), None).load();

    for deletion in ["{delete: node/server-2}", "{run: k3s kubectl delete node server-2}", "{host: ./remove-node}"] {
        for later in [
            &[check, "{run: a, on: all}"][..],
            &[on, "{k3s: restart, on: server-2}"],
            &[on, "{k3s: leave, on: server-2}", check],
        ] {
            load(&[&[off, deletion], later].concat()).unwrap();
        }
        let too_early = load(&[deletion, off, check]).unwrap_err().to_string();
        assert!(too_early.contains("`server-2` is powered off"), "{too_early}");
    }
    for other in ["{delete: node/server-1}", "{delete: pod/server-2}", "{run: k3s kubectl get nodes}"] {
        let refusal = load(&[off, other, check]).unwrap_err().to_string();
        assert!(refusal.contains("`server-2` is powered off"), "{refusal}");
    }
}

#[test]
fn the_leader_and_the_followers_need_etcd_and_a_step_that_keeps_the_members() {
    let join = "{k3s: join, on: server-2}";
    let refusal = |steps: &[&str]| Folder::new(&with_steps(steps), None).refusal();
    assert!(refusal(&["{run: a, on: followers}"]).contains("only one member at this step"));
    assert!(refusal(&[join, "{k3s: leave, on: leader}"]).contains("cannot be used with `k3s: leave`"));
    assert!(refusal(&[join, "{node: on, on: followers}"]).contains("a server that is off is not among `followers`"));
    assert!(refusal(&[join, "{partition: server-1, from: leader, for: 1s}"]).contains("unknown node `leader`"));

    let steps = [join, "{partition: leader, for: 1s}", "{k3s: configure, on: followers, config: {debug: true}}"];
    Folder::new(&with_steps(&steps), None).load().unwrap();
}

#[test]
fn a_node_that_is_called_leader_is_meant_by_that_word() {
    let text = with_steps(&["{k3s: join, on: leader}"]).replace("server-2", "leader");
    let loaded = Folder::new(&text, None).load().unwrap();
    assert_eq!(loaded.scenario.steps[0].on, crate::scenario::steps::OnNodes::Named(vec!["leader".to_owned()]));
}
