//! A test of a fault passes only if the fault has tested something.

use serde_json::Value;

use super::{ONE_MACHINE, run, run_on};
use crate::lab::{Bench, ONE_SERVER, Run};

const EXPECTS_FAILURE: &str = "expect: {outcome: failure}\n";
/// A probe of an app that keeps its numbers in a file, and is down while `/run/down` exists.
const STORE: &str = "  - on: web
    probe: test ! -e /run/down && echo $HARNESS_WRITE >> numbers && sync numbers .
    read_back: cat numbers
    during:
";

/// Returns the run with its verdict.
#[track_caller]
fn judged(scenario: &str, code: i32) -> (Run, Value) {
    let bench = Bench::booted();
    (run_on(&bench, scenario, code), bench.verdict())
}

#[test]
fn a_failure_before_the_fault_is_not_the_expected_one() {
    let under_it = "  - {node: off, on: web, after: 20s, during: [{run: 'false', on: web}]}\n";
    let before_it = "  - {run: 'false', on: web}\n  - {node: off, on: web}\n";
    for steps in [under_it, before_it] {
        let (run, verdict) = judged(&[ONE_MACHINE, steps, EXPECTS_FAILURE].concat(), 1);
        run.assert_said(&["this was before the fault came"]);
        assert_eq!(verdict["conclusive"], false);
    }
}

#[test]
fn a_first_start_that_fails_before_its_cut_is_not_the_expected_failure() {
    let scenario = "name: early
profile: simple
debian_defaults: false
nodes: [{name: server-1, role: server, vcpus: 1, cut_first_start: 10m}]
files:
  - path: /etc/systemd/system/k3s-server.service.d/fails.conf
    content: \"[Service]\\nExecStart=\\nExecStart=false\\nRestart=no\\n\"
";
    let (run, verdict) = judged(&[scenario, EXPECTS_FAILURE].concat(), 1);
    run.assert_said(&["this was before the fault came"]);
    assert_eq!(verdict["conclusive"], false);
}

#[test]
fn a_fault_after_the_end_of_its_steps_ends_the_run_and_a_campaign_counts_it_as_missed() {
    let steps = "  - {node: pause, on: web, after: 1s..2s, for: 100ms, during: [{host: 'true'}]}\n";
    let bench = Bench::booted();
    let run = run_on(&bench, &[ONE_MACHINE, steps].concat(), 2);

    run.assert_said(&["tested nothing: it came after the steps under `during` had ended"]);
    let verdict = bench.verdict();
    assert_eq!(verdict["conclusive"], false);
    assert_eq!(verdict["moments"][0]["missed"], true);

    let campaign = bench.finish(&mut bench.harness(&["detect", "./moments.yaml", "--k3s", "standin", "--runs", "1"]));
    campaign.assert_exit(5);
    campaign.assert_said(&["1 attempt missed: the fault tested nothing"]);
}

#[test]
fn the_summary_lists_the_checks_that_a_cut_has_cancelled() {
    let steps = "  - node: off
    on: web
    after: 0s
    during:
      - {name: the update, run: sleep 1000, on: web}
      - {name: it has worked, run: echo new, on: web, expect: {output: new}}
";
    let (_, verdict) = judged(&[ONE_MACHINE, steps].concat(), 0);

    let caveats = verdict["caveats"].as_array().unwrap().iter().filter_map(|caveat| caveat.as_str());
    let cancelled: Vec<&str> = caveats.filter(|caveat| caveat.contains("a power cut cancelled it")).collect();
    assert!(matches!(cancelled[..], [only] if only.ends_with("it has worked")), "{cancelled:?}");
}

/// The harness enables k3s at boot before the cut, which must not commit the rename.
#[test]
fn a_plain_cut_loses_a_rename_that_was_not_synced() {
    let steps = "settle_ms: 0
steps:
  - run: echo new >/var/settings.new && sync && mv /var/settings.new /var/settings
  - {node: off, on: server-1}
  - {node: on, on: server-1}
  - run: test -e /var/settings.new && test ! -e /var/settings
";
    run(&[ONE_SERVER, steps].concat(), 0);
}

#[test]
fn a_cut_counts_the_writes_just_before_it() {
    let steps = "      - {node: off, on: web}\n      - {node: on, on: web}\n";
    let (run, verdict) = judged(&[ONE_MACHINE, STORE, steps].concat(), 0);

    run.assert_said(&["web: kept all of", "before the power cut: "]);
    assert_eq!(verdict["conclusive"], true);
}

#[test]
fn a_cut_while_the_app_is_down_tests_no_write() {
    let steps = "      - {node: off, on: web, after: 5s, during: [{run: touch /run/down, on: web}]}\n";
    let (run, verdict) = judged(&[ONE_MACHINE, STORE, steps].concat(), 2);

    run.assert_said(&["no write was acknowledged in the"]);
    assert_eq!(verdict["conclusive"], false);
}

#[test]
fn a_probe_that_does_not_write_its_number_is_a_mistake_in_the_scenario() {
    let misspelled = STORE.replace("HARNESS_WRITE", "HARNES_WRITE");
    let run = run(&[ONE_MACHINE, &misspelled, "      - {node: off, on: web}\n"].concat(), 2);

    run.assert_said(&["`read_back` does not print", "although no fault has come"]);
    assert!(!run.stdout().contains("switched off"), "{}", run.stdout());
}
