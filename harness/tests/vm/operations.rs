//! The scenarios of `scenarios/operations`, and their variants that must fail.

use crate::lab::ONE_SERVER;
use crate::moments::{ONE_MACHINE, run};

macro_rules! shipped {
    ($name:literal) => {
        include_str!(concat!("../../../scenarios/operations/", $name, ".yaml"))
    };
}

#[test]
fn three_servers_are_shut_down_in_order_and_return() {
    let run = run(shipped!("ordered-shutdown"), 0);
    run.assert_said(&["server-1 took", "server-2 took", "server-3 took", "booted, k3s is up"]);
}

#[test]
fn a_shutdown_is_clean_and_a_script_may_power_off_where_it_may_reboot() {
    let steps = "  - {run: echo first >/srv/unsynced, on: web}
  - {node: shutdown, on: web}
  - {node: shutdown, on: web}
  - {node: on, on: web}
  - {node: may-reboot, on: web, during: [{run: echo second >>/srv/unsynced; systemctl poweroff, on: web}]}
  - {node: on, on: web}
  - {run: xargs </srv/unsynced, on: web, expect: {output: first second}}
  - {node: shutdown, on: web, shutdown_max: 1ms}
";
    run(&[ONE_MACHINE, steps].concat(), 1).assert_said(&["already off", "to shut down, expected at most 1ms"]);
}

#[test]
fn a_power_off_that_no_step_allows_fails_the_run_even_after_one_that_was_allowed() {
    let steps = "  - {node: shutdown, on: web}
  - {node: on, on: web}
  - {run: systemctl poweroff, on: web}
  - host: sleep 1000
";
    run(&[ONE_MACHINE, steps].concat(), 1).assert_said(&["web: the guest shut itself down"]);
}

#[test]
fn saved_values_reach_waits_and_expectations() {
    let steps = r#"settle_ms: 0
steps:
  - {run: echo 4e2, save_as: COMMIT}
  - files:
      - path: /srv/app.yaml
        content: "{apiVersion: v1, kind: ConfigMap, metadata: {name: app-$COMMIT}, data: {commit: '$COMMIT'}}"
  - run: k3s kubectl apply -f /srv/app.yaml
  - {wait: configmap/app-$COMMIT, for: "{.data.commit}=$COMMIT", within: 10s}
  - {host: echo $AT, environment: AT=at-$COMMIT, expect: {output: at-$COMMIT}}
  - {run: echo 4e3, expect: {output: $COMMIT}}
"#;
    run(&[ONE_SERVER, steps].concat(), 1).assert_said(&["failed in step 6", "command did not print \"4e2\""]);
}

#[test]
fn a_script_is_written_again_when_its_files_are_gone() {
    let steps = "  - {run: rm /run/harness-step-1*, on: web, hold: 3s}
  - probe: echo $HARNESS_WRITE >>/srv/writes
    read_back: if [ -e /srv/tried ]; then cat /srv/writes; else touch /srv/tried; rm $0; false; fi
    on: web
    during: [{host: 'true'}]
  - node: may-reboot
    on: web
    during:
      - {run: touch /run/first-boot; systemd-run --on-active=2 --timer-property=AccuracySec=1 systemctl reboot, on: web}
      - {run: test ! -e /run/first-boot, on: web, within: 2m}
";
    let output = run(&[ONE_MACHINE, steps].concat(), 0).stdout();
    assert!(!output.contains(".env: No such file"), "{output}");
}

#[test]
fn three_servers_form_if_two_of_them_join_at_once() {
    let run = run(shipped!("simultaneous-join"), 0);
    run.assert_said(&["server-2, server-3 joined at once", "3 etcd members"]);

    let output = run.stdout();
    let (before_the_first_is_ready, _) = output.split_once("server-2 Ready").unwrap();
    assert!(before_the_first_is_ready.contains("joining server-3"), "{output}");
}

#[test]
fn a_stop_kills_the_containers_unless_it_keeps_them() {
    // The kubelet puts pods into this control group.
    let start_pod = "  - run: systemd-run --unit pod --slice kubepods sleep infinity\n";
    let scenario = shipped!("stopped-service").replace("steps:\n", &format!("steps:\n{start_pod}"));
    let steps = "  - run: systemctl is-active pod
  - k3s: stop
  - {run: '! systemctl is-active pod', within: 10s}
";
    run(&(scenario + steps), 0);
}

#[test]
fn three_servers_go_on_without_one_that_was_deleted() {
    let check = "  - {run: echo \"<$HARNESS_NODES>\", on: all, expect: {output: '<server-1 server-2>'}}\n";
    let run = run(&[shipped!("deleted-server"), check].concat(), 0);
    run.assert_said(&["server-3 has been deleted, and no longer counts as a member", "2 etcd members"]);
}

#[test]
fn a_deleted_agent_is_a_member_again_once_its_k3s_starts() {
    let rest = "  - {name: agent-1, role: agent, vcpus: 1}
steps:
  - {k3s: stop, on: agent-1}
  - delete: node/agent-1
  - {run: echo \"<$HARNESS_NODES>\", expect: {output: '<server-1>'}}
  - k3s: start
  - {run: echo \"<$HARNESS_NODES>\", expect: {output: '<server-1 agent-1>'}}
  - wait: cluster
";
    run(&[ONE_SERVER, rest].concat(), 0);
}

#[test]
fn three_servers_are_upgraded_with_the_leader_last_and_lose_a_flag() {
    let has_flag = "grep -rqs etcd-snapshot-retention /etc/rancher /etc/default";
    let before = format!("steps:\n  - {{run: {has_flag}, on: all}}\n");
    let after = format!("  - {{k3s: restart, on: followers}}\n  - {{run: '! {has_flag}', on: all}}\n");
    let scenario = shipped!("leader-last").replace("release:v1.35.1+k3s1", "standin").replace("steps:\n", &before);
    run(&(scenario + &after), 0).assert_said(&["etcd's leader is server-1", "done on server-2, server-3"]);
}
