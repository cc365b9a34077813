//! What `wait: cluster` finds without pods. The tests with pods are in `pods`.

use crate::lab::Bench;

const AGENT: &str = r#"
name: agent
profile: bonding-vlans
debian_defaults: false
settle_ms: 0
nodes: [{name: server-1, role: server, vcpus: 1}, {name: agent-1, role: agent, vcpus: 1}]
steps:
  - {run: "getent hosts registry.invalid || ip route get 10.0.2.3", timeout: 1s, expect: {failure: unreachable}}
  - {run: iptables -I INPUT -i bond0.100 -j DROP; ip link set eth2 down, on: agent-1}
  - {wait: cluster, name: firewall}
  - {wait: node/agent-1, for: Ready, hold: 1s}
  - {partition: agent-1, during: [wait: cluster]}
  - {run: iptables -I OUTPUT -p tcp --dport 6443 -j DROP, on: agent-1}
  - {wait: cluster, name: cut off, within: 10s}
  - {wait: node/agent-1, for: Ready, hold: 1s, within: 1s, name: hold, always: true}
k3s_server_config: {kube-controller-manager-arg: [node-monitor-grace-period=1h]}
"#;

#[test]
fn a_node_that_only_seems_ready_fails_the_check_and_a_hold() {
    let bench = Bench::booted();
    bench.write("agent.yaml", AGENT);
    let run = bench.run("./agent.yaml", &[]);
    run.assert_exit(1);
    let verdict = run.json("verdict.json");
    let expected = ["in step 3 firewall: bond0 of agent-1 lacks its member eth2"];
    assert_eq!(verdict["warnings"], serde_json::json!(expected), "{}", run.stdout());
    assert_eq!(verdict["failure"]["step"], "7 cut off");
    run.assert_said(&[
        "note: cluster not fully checked during `partition agent-1`: server-1 does not reach agent-1 on network cluster",
        "agent-1 has not renewed its lease: it reaches port 6443 of no server, although bond0.200 is connected",
        "agent-1 does not renew its lease",
    ]);
}

const NO_OPTIONS: &str = "
name: plain
profile: bonding-vlans
nodes: [{name: server-1, role: server, vcpus: 1}]
steps:
  - run: ip link set bond0.100 down
  - {wait: cluster, within: 5s}
";

#[test]
fn a_lost_network_fails_a_scenario_without_options_and_its_hint_makes_that_pass() {
    const EXCEPT: &str = "verify_cluster: {except: [other-networks]}";
    let bench = Bench::booted();
    bench.write("plain.yaml", NO_OPTIONS);
    let run = bench.run("./plain.yaml", &[]);
    run.assert_exit(1);
    run.assert_said(&["server-1 is not on network storage", &format!("if this is intended, set `{EXCEPT}`")]);

    bench.write("plain.yaml", &[&NO_OPTIONS.replace(", within: 5s", ""), EXCEPT].concat());
    let run = bench.run("./plain.yaml", &[]);
    run.assert_exit(0);
    let is_pass = |line: &str| line.starts_with("PASS plain") && line.contains("no pod was tested");
    assert!(run.stdout().lines().any(is_pass), "{}", run.stdout());
}

#[test]
fn a_changed_byte_in_one_member_of_etcd_is_found() {
    let bench = Bench::booted();
    let scenario = include_str!("../real_k3s/etcd-defect/scenario.yaml");
    bench.write("etcd-defect.yaml", &scenario.replace("role: server", "role: server, vcpus: 1").replace("25s", "3s"));
    bench.write("rot", include_str!("../real_k3s/etcd-defect/rot"));
    bench.write("canary.yaml", include_str!("../real_k3s/etcd-defect/canary.yaml"));
    let run = bench.run("./etcd-defect.yaml", &[]);
    run.assert_exit(1);
    run.assert_said(&[
        "although both commit writes",
        "note: pods and logs not checked: the nodes have no container runtime",
    ]);
    assert!(!run.stdout().contains("also failed"), "{}", run.stdout());
}

/// The check cannot pass before the connection is lost, since the node lacks one of its networks.
const SSH_IS_LOST: &str = r#"
name: lost
profile: bonding-vlans
debian_defaults: false
settle_ms: 0
nodes: [{name: server-1, role: server, vcpus: 1}]
steps:
  - run: |
      ip link set bond0.100 down
      systemd-run --on-active=5 --timer-property=AccuracySec=1ms iptables -I INPUT -p tcp --dport 22 -j REJECT --reject-with tcp-reset
  - {wait: cluster, within: 5s}
"#;

#[test]
fn a_lost_ssh_connection_is_not_blamed_on_the_cluster() {
    let bench = Bench::booted();
    bench.write("lost.yaml", SSH_IS_LOST);
    let run = bench.run("./lost.yaml", &[]);
    run.assert_said(&["failed to check the cluster: server-1 does not answer over SSH"]);
    assert_eq!(run.json("verdict.json")["failure"]["blame"], "environment", "{}", run.stdout());
}
