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
const ONE_SERVER: &str = "name: script\nprofile: vlans\nsettle_ms: 0\nnodes: [{name: server-1, role: server}]\n";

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
    for args in [&["thaw"][..], &["step", "./script.yaml", "11"], &["stop"]] {
        output_of(&mut bench.harness(args));
    }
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
