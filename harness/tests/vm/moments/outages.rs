//! The scenarios of `scenarios/outages`, and their variants that must fail or warn.

use serde_json::Value;

use super::{ONE_MACHINE, run, run_on};
use crate::lab::Bench;

macro_rules! shipped {
    ($name:literal) => {
        include_str!(concat!("../../../../scenarios/outages/", $name, ".yaml"))
    };
}

#[test]
fn faults_stand_alone_and_their_ranges_vary_independently() {
    let bench = Bench::booted();
    run_on(&bench, shipped!("normal-work"), 0).assert_said(&["2 rounds passed"]);

    let verdict = bench.verdict();
    let [_, _, unplugged, cut] = &verdict["moments"].as_array().unwrap()[..] else { panic!("{verdict}") };
    let share = |ms: &Value, from_ms, to_ms| (ms.as_f64().unwrap() - from_ms) / (to_ms - from_ms);
    let apart = share(&unplugged["for_ms"], 1000.0, 5000.0) - share(&cut["after_ms"], 0.0, 5000.0);
    assert!(f64::abs(apart) > 0.1, "{unplugged} {cut}");
    assert_eq!(verdict["conclusive"], true);
}

#[test]
fn servers_return_one_by_one() {
    let run = run(shipped!("rack"), 0);
    run.assert_said(&["booted, k3s waits for a quorum of etcd: 1 of 3 members can run", "booted, k3s is up"]);
    assert!(!run.stdout().contains("was not seen to be up"), "{}", run.stdout());
}

#[test]
fn an_agent_without_a_server_is_not_waited_for_and_the_summary_says_so() {
    let scenario = "name: alone
profile: simple
debian_defaults: false
nodes: [{name: server-1, role: server}, {name: agent-1, role: agent}]
steps: [{run: sync, on: all}, {node: off, on: all}, {node: on, on: agent-1}]
";
    run(scenario, 0).assert_said(&["k3s waits for a server", "k3s was not seen to be up again on agent-1"]);
}

#[test]
fn the_power_fails_during_a_boot() {
    run(shipped!("cut-boot"), 0).assert_said(&["server-1 lost power", "during the steps"]);
}

#[test]
fn a_prompt_on_the_console_triggers_a_cut() {
    let steps = "  - {node: off, on: web, after: {log: any key}, during: [{on: web, run: printf 'Hit any key' >/dev/console; sleep 1000}]}\n";
    run(&[ONE_MACHINE, steps].concat(), 0).assert_said(&["web lost power", "Hit any key"]);
}

#[test]
fn a_server_comes_back_hours_later() {
    let check = "  - {host: date +%s, save_as: NOW}\n  - run: test $((($(date +%s) - NOW + 1800) / 3600)) = 6\n";
    run(&[shipped!("long-outage"), check].concat(), 0).assert_said(&["the hardware clock of server-1 shows"]);
}

#[test]
fn a_machine_without_a_battery_boots_in_the_past_and_its_journal_is_still_read() {
    let steps = "  - {node: off, on: web, for: 0s, hardware_clock: lost}
  - {host: date +%s, save_as: NOW}
  - {run: test $(date +%s) -lt $((NOW - 3600)), on: web}
  - {clock: +1h, on: web, for: 100ms, after: {log: in the past}, during: [{run: logger in the past; sleep 10, on: web}]}
";
    run(&[ONE_MACHINE, steps].concat(), 0).assert_said(&["the hardware clock of web shows 1970-01-01T00:00:0"]);
}

#[test]
fn a_reboot_that_undoes_a_wrong_clock_gives_a_warning() {
    let steps = "  - {clock: -300d, on: web, during: [{node: reboot, on: web}]}\n";
    run(&[ONE_MACHINE, steps].concat(), 0)
        .assert_said(&["web has booted with the right time, so the fault ended early"]);
}

#[test]
fn a_kill_has_a_receipt_and_is_no_crash() {
    let bench = Bench::booted();
    let run = run_on(&bench, shipped!("killed-k3s"), 0);

    run.assert_said(&["killed k3s on server-1 at", "on server-1 has exited", "k3s on server-1 runs as process"]);
    assert_eq!(bench.verdict()["restarts"], Value::Array(Vec::new()));
}

#[test]
fn an_app_may_lose_what_it_has_not_promised_to_keep_but_no_more() {
    let scenario = shipped!("periodic-save");
    run(scenario, 0).assert_said(&["acknowledged writes"]);

    let never_saves = scenario.replace("sync /srv/numbers", "true").replace("5s", "500ms");
    run(&never_saves, 1).assert_said(&["before a fault, but `loss_max` is 0.50 s"]);
}
