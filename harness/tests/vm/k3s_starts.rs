//! What k3s 1.36 does when it starts and exits, and the stand-in with it.

use crate::lab::{Bench, ONE_SERVER};

/// Without help, each start of the agent would take five minutes.
#[test]
fn an_agent_that_waits_for_a_heartbeat_gets_one_whoever_has_started_it() {
    let bench = Bench::booted();
    let more = r#"  - {name: agent-1, role: agent, vcpus: 1, memory_mib: 512}
environment: {STANDIN_KUBELET_FIRST: "1"}
settle_ms: 0
steps:
  - {k3s: restart, on: agent-1}
  - {run: systemctl restart k3s-agent, on: agent-1}
"#;
    bench.write("one.yaml", &format!("{ONE_SERVER}{more}"));
    let run = bench.run("./one.yaml", &[]);
    run.assert_exit(0);
    assert_eq!(run.stdout().matches("asking the kubelet for one").count(), 3, "{}", run.stdout());
    for phase in run.json("verdict.json")["phases"].as_array().unwrap() {
        assert!(phase["node"] != "agent-1" || phase["elapsed_ms"].as_u64().unwrap() < 300_000, "{phase}");
    }
}

/// In its first start, k3s waits for 25 s, and then exits with status 0 because of containerd.
const FIRST_START: &str = r#"files:
  - path: /etc/systemd/system/k3s-server.service.d/30-first-start.conf
    content: |
      [Service]
      ExecStart=
      ExecStart=/bin/sh /etc/first-start $K3S_ARGS
  - path: /etc/first-start
    content: |
      [ ! -e /run/started ] || exec k3s server "$@"
      mkdir -p /run/started /var/lib/rancher/k3s/agent/containerd
      echo 'containerd: failed to load TOML: table runc already exists' >/var/lib/rancher/k3s/agent/containerd/containerd.log
      echo 'time="2026-12-29T20:03:21Z" level=info msg="Waiting for containerd startup: connection refused"'
      sleep 25
      echo 'time="2026-12-29T20:03:25Z" level=error msg="Shutdown request received: \"containerd exited: exit status 1\""'
      sleep 1
"#;

#[test]
fn a_slow_start_and_an_exit_with_status_0_are_explained() {
    let bench = Bench::booted();
    bench.write("one.yaml", &format!("{ONE_SERVER}settle_ms: 0\n{FIRST_START}"));
    let run = bench.run("./one.yaml", &[]);
    run.assert_exit(0);
    run.assert_said(&[
        " s: Waiting for containerd startup: connection refused",
        "k3s-server.service exited (containerd exited: exit status 1)",
        "containerd.log: containerd: failed to load TOML: table runc already exists",
        "once; last exit: containerd exited: exit status 1",
    ]);
}

#[test]
fn a_folder_for_snapshots_is_used_or_missed_and_no_secret_is_published() {
    let bench = Bench::booted();
    let more = r#"settle_ms: 0
k3s_config: {etcd-snapshot-dir: /srv/snapshots}
k3s_args: [--etcd-s3-secret-key=s3cret-of-the-site]
steps:
  - run: |
      variables=$(k3s kubectl get node server-1 -o jsonpath='{.metadata.annotations.k3s\.io/node-env}')
      [[ $variables = *K3S_ARGS* && $variables != *of-the-site* ]]
  - run: mkdir /srv/snapshots
  - {k3s: snapshot, save_as: FILE}
  - run: rm "$FILE" && rmdir /srv/snapshots
  - k3s: snapshot
"#;
    bench.write("one.yaml", &format!("{ONE_SERVER}{more}"));
    let run = bench.run("./one.yaml", &[]);
    run.assert_exit(2);
    run.assert_said(&[
        "failed in step 5",
        "`etcd-snapshot-dir` names /srv/snapshots, which does not exist on server-1",
    ]);
}

#[test]
fn a_node_that_may_reboot_is_awaited() {
    let scenario =
        "name: kured\nprofile: simple\ndebian_defaults: false\nsettle_ms: 0\nnodes: [{name: server-1, role: server}]
steps:
  - node: may-reboot
    on: all
    during:
      - {node: may-reboot, on: all, during: [{run: touch /run/first-boot}]}
      - run: systemd-run --on-active=2 --timer-property=AccuracySec=1 systemctl reboot
      - {run: test ! -e /run/first-boot, within: 2m}
  - run: systemctl is-active k3s-server
";
    let bench = Bench::new();
    bench.write("kured.yaml", scenario);
    let run = bench.run("./kured.yaml", &[]);
    run.assert_exit(0);
    run.assert_said(&["did not reboot", "booted, k3s is up"]);
}

#[test]
fn k3s_config_reaches_a_unit_that_names_another_file() {
    let more = r#"settle_ms: 0
k3s_config: {node-label: [site=lab], prefer-bundled-bin: true}
files:
  - {path: /etc/edge.yaml, content: "node-label: [site-file=read]"}
  - path: /etc/systemd/system/k3s-server.service.d/30-config.conf
    content: "[Service]\nExecStart=\nExecStart=/usr/local/bin/k3s server --config /etc/edge.yaml $K3S_ARGS\n"
steps:
  - {wait: node, selector: "site=lab,site-file=read", for: Ready, within: 10s}
  - run: test -e /etc/rancher/k3s/config.yaml
"#;
    let bench = Bench::booted();
    bench.write("one.yaml", &format!("{ONE_SERVER}{more}"));
    bench.run("./one.yaml", &[]).assert_exit(0);
}
