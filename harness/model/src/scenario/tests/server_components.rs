//! Servers with etcd only, and with the control plane only.

use super::*;

const SECOND: &str = "vcpus: 2, memory_mib: 1024";
const ETCD_ONLY: &str =
    "k3s_config: {disable-apiserver: true, disable-controller-manager: true, disable-scheduler: true}";

/// A scenario whose servers have all parts, etcd only, and the control plane only; with these steps.
fn split(steps: &str) -> String {
    let control = "  - {name: control-1, role: server, k3s_args: [--disable-etcd]}\n";
    SCENARIO.replace(SECOND, ETCD_ONLY).replace("settle_ms: 5000\n", &format!("{control}steps: [{steps}]\n"))
}

#[test]
fn the_parts_of_a_server_follow_from_its_flags() {
    let parts = |text: &str| {
        let scenario = Folder::new(text, None).load().unwrap().scenario;
        let of = |node: &ScenarioNode| (node.parts(&scenario).control_plane, node.parts(&scenario).etcd);
        scenario.nodes.iter().map(of).collect::<Vec<_>>()
    };
    assert_eq!(parts(&split("")), [(true, true), (false, true), (true, false)]);
    let first = SCENARIO.replace("server-1, role: server", &format!("server-1, role: server, {ETCD_ONLY}"));
    assert_eq!(parts(&first), [(false, true), (true, true)]);
    // A node's flags override the scenario's.
    let own = SCENARIO.replace("server-1, role: server", "server-1, role: server, k3s_config: {disable-etcd: false}");
    let with_scenario_flag = own.replace("settle_ms: 5000", "k3s_config: {disable-etcd: true}");
    assert_eq!(parts(&with_scenario_flag), [(true, true), (true, false)]);
    assert_eq!(parts(&SCENARIO.replace("server, vcpus", "agent, vcpus")), [(true, true), (false, false)]);
}

#[test]
fn parts_that_no_cluster_can_have() {
    let (first, second, s) = ("name: server-1, role: server", "}\n  - {name: server-2, role:", "settle_ms: 5000");
    let all_off = format!("{}, disable-etcd: true}}", ETCD_ONLY.trim_end_matches('}'));
    let seen = scenario_refusals(&[
        (&format!("{first}{second} server"), &format!("{first}, {ETCD_ONLY}{second} agent")),
        (s, "k3s_config: {disable-etcd: true}"),
        (SECOND, "k3s_args: [--debug, --disable-scheduler]"),
        (SECOND, &all_off),
        (SECOND, "k3s_config: {disable-etcd: 1}"),
        ("server, vcpus: 2, memory_mib: 1024", "agent, k3s_config: {disable-etcd: true}"),
        (&format!("{SECOND}}}\n{s}"), "k3s_config: {disable-etcd: true}}\ndatastore: http://db:2379"),
        (s, "steps:\n  - k3s: configure\n    config: {disable-etcd: true}"),
    ]);
    insta::assert_snapshot!(seen);
}

#[test]
fn what_steps_cannot_ask_of_a_part_of_a_server() {
    let left = "{k3s: leave, on: server-1}";
    let with = |steps: &str| Folder::new(&split(steps), None);
    let seen = [
        "{k3s: snapshot, on: control-1}".to_owned(),
        "{k3s: leave, on: [server-1, server-2]}".to_owned(),
        format!("{left}, {{k3s: rejoin, on: control-1}}"),
        format!("{left}, {{k3s: restore, from: /a, on: control-1}}"),
        "{k3s: leave, on: server-2}, {k3s: restore, from: /a, on: server-2}".to_owned(),
    ]
    .map(|steps| with(&steps).refusal());
    insta::assert_snapshot!(seen.join("\n\n"));
    with(&format!("{left}, {{k3s: snapshot}}, {{run: a}}, {{k3s: join, on: server-1}}")).load().unwrap();
}
