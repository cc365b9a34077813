//! Clusters that the scenario's own steps form.

use std::process::Command;

use crate::lab::{Bench, REPOSITORY, Run, output_of};

const EXAMPLE: &str = include_str!("../../../scenarios/example/playbook.yaml");
const PLAYBOOK: &str = include_str!("../../../scenarios/example/site.yml");

fn run_playbook(bench: &Bench, scenario: &str, playbook: &str) -> Run {
    bench.write("playbook.yaml", scenario);
    bench.write("site.yml", playbook);
    let ansible = output_of(Command::new(format!("{REPOSITORY}/ci/tools")).arg("ansible"));
    let mut command = bench.harness(&["run", "./playbook.yaml", "--k3s", "standin", "--format", "plain"]);
    command.env("PATH", format!("{}:{}", ansible.trim_end(), std::env::var("PATH").unwrap()));
    bench.finish(command.env("ANSIBLE_HOME", bench.path()).env("LC_ALL", "C.UTF-8"))
}

/// The example with its two servers only, and without steps.
fn two_servers() -> String {
    let lines = EXAMPLE.split_once("\nsteps:").unwrap().0.lines().filter(|line| !line.contains("agent-1"));
    lines.map(|line| format!("{line}\n")).collect()
}

#[test]
fn the_example_forms_with_ansible() {
    let bench = Bench::new();
    let run = run_playbook(&bench, EXAMPLE, PLAYBOOK);
    run.assert_exit(0);
    run.assert_said(&["TASK [", "k3s: stand-in v0.0.0-standin from the installer (NOT real k3s)", "2 etcd members"]);
}

#[test]
fn stale_data_with_another_token_is_fm_2_beside_the_error_of_ansible() {
    let stale = r#"before_k3s:
  - host: scp -F "$HARNESS_SSH_CONFIG" "$HARNESS_K3S_BINARY" server-1:/opt/k3s
  - run: systemd-run --unit earlier -p Type=notify /opt/k3s server --cluster-init --token baked-in && systemctl stop earlier
"#;
    let bench = Bench::new();
    let run = run_playbook(&bench, &(two_servers() + stale), PLAYBOOK);
    run.assert_exit(1);
    run.assert_said(&[
        "the installer failed in step 3",
        "because: fatal: [server-1]: FAILED!",
        "FM-2",
        "different token",
    ]);
    assert!(!run.stdout().contains("sanitize") && !run.stdout().contains("also failed"), "{}", run.stdout());
    assert_eq!(bench.verdict()["verdict"]["id"], "FM-2");
}

#[test]
fn two_servers_that_each_start_a_cluster_are_named() {
    let bench = Bench::new();
    let run = run_playbook(&bench, &two_servers(), &PLAYBOOK.replace("if is_first | bool", "if true"));
    run.assert_exit(1);
    run.assert_said(&["server-2 has formed a cluster of its own"]);
    assert_eq!(bench.verdict()["verdict"]["look_alike"]["id"], "SEPARATE-CLUSTERS");
}

/// A unit, a node name, a network and a data folder of the installer's own choice. It also restarts k3s.
pub(crate) const BY_SCRIPT: &str = r#"install:
  - host: cat "$HARNESS_K3S_BINARY" | ssh -F "$HARNESS_SSH_CONFIG" server-1 'cat >/opt/k3s && chmod +x /opt/k3s'
  - run: |
      cat >/etc/systemd/system/k3s-edge.service <<END
      [Unit]
      Wants=network-online.target
      After=network-online.target
      [Service]
      Type=notify
      Restart=always
      ExecStart=/opt/k3s server --cluster-init --data-dir /srv/k3s --node-name edge --node-ip 192.168.100.1
      [Install]
      WantedBy=multi-user.target
      END
      systemctl enable --now k3s-edge && systemctl restart k3s-edge
"#;
const ONE_SERVER: &str =
    "name: script\nprofile: vlans\ndebian_defaults: false\nsettle_ms: 0\nnodes: [{name: server-1, role: server}]\n";

#[test]
fn a_cluster_of_a_script_is_operated_upgraded_and_thawed() {
    let steps = r#"steps:
  - {k3s: snapshot, save_as: FILE}
  - run: test -s $FILE && echo $FILE | grep ^/srv/k3s/
  - k3s: stop
  - k3s: start
  - name: upgrade
    run: |
      { cat /opt/k3s; printf '\nk3s-standin-version=v0.0.2-standin\n'; } >/opt/new
      chmod +x /opt/new && mv /opt/new /opt/k3s && systemctl restart k3s-edge
  - wait: cluster
  - {wait: node/edge, for: '{.status.nodeInfo.kubeletVersion}=v0.0.2-standin'}
  - {node: reboot, on: server-1}
  - k3s: restart
"#;
    let bench = Bench::new().with_own_cache();
    bench.write("script.yaml", &[ONE_SERVER, BY_SCRIPT, steps].concat());
    let run = bench.run("./script.yaml", &["--until-step", "10", "--keep=frozen"]);
    run.assert_exit(0);
    assert_eq!(run.json("verdict.json")["restarts"], serde_json::json!([]));
    let thawed = output_of(&mut bench.harness(&["thaw"]));
    assert!(thawed.contains("matches the plan"), "{thawed}");
    for args in [&["step", "./script.yaml", "11"][..], &["stop"]] {
        output_of(&mut bench.harness(args));
    }
}

#[test]
fn an_installer_that_loses_power_is_interrupted_and_can_run_again() {
    let cut = r#"install:
  - node: off
    on: server-1
    after: {log: half installed}
    during:
      - host: ssh -F "$HARNESS_SSH_CONFIG" server-1 'echo >/opt/k3s; logger half installed; sleep 1000'
"#;
    let bench = Bench::new();
    bench.write("script.yaml", &[ONE_SERVER, &BY_SCRIPT.replace("install:\n", cut)].concat());
    let run = bench.run("./script.yaml", &[]);
    run.assert_exit(0);
    run.assert_said(&["server-1 lost power", "from the installer"]);
}

#[test]
fn an_installer_that_hangs_on_a_crash_loop_is_stopped_with_its_last_line() {
    let hangs = "  - run: |\n      rm /srv/k3s/server/token; sed -i 's/--cluster-init/& --token other/' /etc/systemd/system/k3s-edge.service\n      \
                 systemctl daemon-reload; echo waiting for k3s; systemctl restart k3s-edge || sleep 1d\n";
    let bench = Bench::new();
    bench.write("script.yaml", &[ONE_SERVER, BY_SCRIPT, hangs].concat());
    let run = bench.run("./script.yaml", &["--slowdown", "3"]);
    run.assert_exit(1);
    run.assert_said(&["the installer hangs after printing: ", "FM-2"]);
}

/// Installs k3s on a node through an SSH client without the harness's configuration, as the ordinary user. The unit is
/// active before k3s is up.
const INSTALL: &str = r#"node=$1 port=$2 unit=$3; shift 3
on() { ssh -F none -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -i "$HARNESS_SSH_KEY" -p $port "$@"; }
on "$HARNESS_SSH_USER@127.0.0.1" 'test -e /opt/k3s || install /dev/stdin /opt/k3s' <"$HARNESS_K3S_BINARY"
on debian@127.0.0.1 sudo systemd-run --unit $unit /opt/k3s "$@" --token for-this-test --node-name $node
"#;

#[test]
fn a_cluster_is_adopted_again_with_a_new_node_and_after_a_new_installation() {
    let scenario = r#"name: again
profile: simple
debian_defaults: false
k3s: standin
settle_ms: 0
nodes: [{name: server-1, role: server}, {name: agent-1, role: agent, joins: later}]
before_k3s:
  - run: which ping dbus-daemon gpg wget && sysctl -n net.ipv4.ip_forward kernel.panic_on_oops vm.overcommit_memory | xargs
    expect: {output: 0 0 0}
install:
  - host: |
      test ! -s "$KUBECONFIG" && test "$(grep -c ansible_host "$ANSIBLE_INVENTORY")" = 1
      sh -e install one $HARNESS_SSH_PORT_SERVER_1 k3s server --write-kubeconfig /root/kubeconfig
      until test -s "$KUBECONFIG"; do sleep 1; done
  - apply: map.yaml
  - {wait: node/server-1, for: Ready}
  - wait: cluster
steps:
  - wait: cluster
  - host: sh -e install two $HARNESS_SSH_PORT_AGENT_1 k3s agent --server https://$HARNESS_IP_SERVER_1:6443
  - {wait: node/agent-1, for: Ready}
  - wait: cluster
  - {run: systemctl stop k3s && rm -r /var/lib/rancher /etc/rancher, on: all}
  - host: |
      sh -e install three $HARNESS_SSH_PORT_SERVER_1 k3s-new server --cluster-init --data-dir /srv/k3s
      sh -e install four $HARNESS_SSH_PORT_AGENT_1 k3s-new agent --server https://$HARNESS_IP_SERVER_1:6443
  - wait: cluster
  - {wait: configmap/map, for: Absent}
  - k3s: snapshot
"#;
    let bench = Bench::new();
    bench.write("again.yaml", scenario);
    bench.write("install", INSTALL);
    bench.write("map.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: map}}");
    let run = bench.run("./again.yaml", &[]);
    run.assert_exit(0);
    run.assert_said(&["one cluster, with datastore sqlite", "two Ready", "four Ready", "1 etcd member"]);
}

/// The plan has no unit for a node until the cluster is adopted.
#[test]
fn a_wait_before_the_adoption_goes_by_the_unit_of_the_installer() {
    let scenario = r"name: early
profile: simple
debian_defaults: false
k3s: standin
nodes: [{name: server-1, role: server}, {name: agent-1, role: agent}]
install:
  - host: |
      sh -e install one $HARNESS_SSH_PORT_SERVER_1 k3s-edge server
      sh -e install two $HARNESS_SSH_PORT_AGENT_1 k3s-worker agent --server https://$HARNESS_IP_SERVER_1:6443
  - {wait: node/agent-1, for: Ready}
  - {run: systemctl stop k3s-worker, on: agent-1}
  - {wait: node/agent-1, for: Ready, within: 2s}
";
    let bench = Bench::new();
    bench.write("early.yaml", scenario);
    bench.write("install", INSTALL);
    let run = bench.run("./early.yaml", &[]);
    run.assert_exit(1);
    run.assert_said(&["step 4", "status is out of date: two: k3s is not running"]);
}

#[test]
fn a_node_that_joins_itself_is_named() {
    let script = BY_SCRIPT.replace("--cluster-init", "--token=hush-hush --server https://192.168.200.1:6443");
    let bench = Bench::new();
    bench.write("script.yaml", &[ONE_SERVER, &script].concat());
    let run = bench.run("./script.yaml", &[]);
    run.assert_exit(1);
    run.assert_said(&["server-1 tries to join itself"]);
    let units = std::fs::read_to_string(run.dir.join("nodes/server-1/k3s-units.txt")).unwrap();
    assert!(units.contains("--node-name edge") && !units.contains("hush"), "{units}");
}
