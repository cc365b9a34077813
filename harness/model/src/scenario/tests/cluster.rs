//! Tests of the errors for invalid helpers, datastores and `before_k3s` steps.

use super::*;

#[test]
fn a_helper_has_no_k3s_to_be_told_anything() {
    let helper = "role: helper";
    let (role, s) = ("role: server, vcpus: 2", "settle_ms: 5000");
    let with_step = |step: &str| SCENARIO.replace(role, helper).replace(s, &format!("steps:\n  - {step}"));
    let seen = scenario_refusals(&[
        (role, "role: helper, k3s_config: {debug: true}"),
        (role, "role: helper, environment: {A: b}"),
        (SCENARIO, &with_step("{k3s: restart, on: server-2}")),
        (SCENARIO, &with_step("{images: a.tar, on: [server-1, server-2]}")),
        (SCENARIO, &with_step("{run: a, on: helper}")),
        (s, "steps: [{run: a, on: helpers}]"),
    ]);
    insta::assert_snapshot!(seen);
    assert!(Folder::new(&with_step("{run: a, on: helpers}"), None).load().is_ok());
}

#[test]
fn wrong_datastores() {
    let s = "settle_ms: 5000";
    let seen = scenario_refusals(&[
        (s, "datastore: mysql"),
        (s, "datastore: sqlite"),
        (s, "k3s_args: ['--datastore-endpoint=http://db:2379']"),
        (s, "datastore: http://db:2379\nsteps:\n  - k3s: snapshot"),
        (s, "datastore: http://db:2379\nsteps:\n  - k3s: rejoin"),
    ]);
    insta::assert_snapshot!(seen);
}

#[test]
fn what_needs_a_cluster_is_refused_before_there_is_one() {
    let s = "settle_ms: 5000";
    let seen = scenario_refusals(&[
        (s, "before_k3s:\n  - run: a\n  - wait: cluster"),
        (s, "before_k3s: [{node: reboot, on: all}]"),
        (s, "before_k3s: [{include: restart}]"),
        (s, "before_k3s: [{run: a, on: agents}]"),
    ]);
    insta::assert_snapshot!(seen);
    let steps = "before_k3s: [{run: a}, {files: [{path: /a, content: b}]}, {host: a}]";
    assert_eq!(Folder::new(&SCENARIO.replace(s, steps), None).load().unwrap().scenario.before_k3s.len(), 3);
}

#[test]
fn a_sleep_gets_the_answer_of_a_wait_for_some_time() {
    for step in ["{wait: 20m}", "{sleep: 20m}", "{repeat: 2, during: [{sleep: 5}]}"] {
        let refusal = Folder::new(&format!("{SCENARIO}steps:\n  - {step}\n"), None).refusal();
        assert!(refusal.contains("to let time pass, use `host: sleep SECONDS`"), "{refusal}");
        assert!(refusal.contains("`wait: cluster`"), "{refusal}");
    }
}
