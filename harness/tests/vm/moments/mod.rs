//! Faults at a moment, rounds, damaged files and lost writes.

pub(crate) mod any;
mod crash_programs;
mod judgement;
mod outages;

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::lab::{Bench, Run};

pub(crate) const ONE_MACHINE: &str =
    "name: one\nprofile: simple\ndebian_defaults: false\nnodes: [{name: web, role: helper, vcpus: 1}]\nsteps:\n";

#[track_caller]
pub(crate) fn run(scenario: &str, code: i32) -> Run {
    run_on(&Bench::booted(), scenario, code)
}

#[track_caller]
pub(crate) fn run_on(bench: &Bench, scenario: &str, code: i32) -> Run {
    bench.write("moments.yaml", scenario);
    let run = bench.run("./moments.yaml", &[]);
    run.assert_exit(code);
    bench.assert_clean();
    run
}

mod essential {
    use super::*;

    #[test]
    fn a_cut_at_a_log_line_interrupts_the_step_and_its_damage_is_named() {
        let bench = Bench::booted();
        let run = run_on(&bench, include_str!("damage.yaml"), 1);
        run.assert_said(&["web lost power", "during the steps", "last log line: wrote both"]);

        let verdict = run.json("verdict.json");
        assert_eq!(verdict["failure"]["chain"][0], "unsynced.key is empty since the power cut of step 2");
        assert_eq!(verdict["verdict"]["reason"], verdict["failure"]["chain"][0]);
        let damaged = r#"[{"node": "web", "path": "/etc/rancher/unsynced.key", "size_bytes": 0, "cut": "step 2"}]"#;
        assert_eq!(verdict["damaged_files"], damaged.parse::<serde_json::Value>().unwrap());
    }
}

#[test]
fn a_cluster_outlasts_faults_in_the_middle_of_its_steps() {
    run(include_str!("cluster.yaml"), 0).assert_said(&["power cut in the first start: applied", "agent-1 lost power"]);
}

#[test]
fn three_servers_lose_no_write_in_five_cuts_but_do_in_a_restore() {
    let run = run(include_str!("api.yaml"), 1);
    run.assert_said(&["5 rounds passed", "server-3: kept all of", "failed in step 6 restore on server-1: lost "]);
}

#[test]
fn a_password_that_is_rejected_after_a_cut_ends_the_wait_and_is_the_products_fault() {
    let bench = Bench::booted();
    let run = run_on(&bench, include_str!("password.yaml"), 1);
    run.assert_said(&["/etc/rancher/node/password was created anew after the power cut of the first start"]);
    run.failed_early_in("primary");
}

#[test]
fn rounds_stop_at_the_first_failure() {
    let steps = "  - {repeat: 5, during: [{on: web, run: 'echo >> rounds; test $(wc -l < rounds) -lt 3'}]}\n";
    let run = run(&[ONE_MACHINE, steps].concat(), 1);
    run.assert_said(&["(round 3 of 5)"]);
    assert!(!run.stdout().contains("round 4"), "{}", run.stdout());
}

#[test]
fn a_line_that_never_comes_is_a_fault_without_an_effect() {
    let steps = "  - {node: off, on: web, after: {log: no such line}, during: [{host: 'true'}]}\n";
    run(&[ONE_MACHINE, steps].concat(), 2).assert_said(&["the fault had no effect: no line in the journal of web"]);
}

#[test]
fn a_signal_before_or_after_the_moment_leaves_nothing_behind() {
    let steps = "  - {repeat: 9, during: [{node: off, on: web, after: 200ms, during: [{host: sleep 1000}]}]}\n";
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        for text in ["the command to finish", "switched off web"] {
            let bench = Bench::booted();
            bench.write("moments.yaml", &[ONE_MACHINE, steps].concat());
            let mut started = bench.start("./moments.yaml");
            started.wait_for(text, |event| event.to_string().contains(text));
            started.signal(signal);
            assert_ne!(started.finish().0, Some(0));
            bench.assert_gone_within(Duration::from_secs(2));
        }
    }
}
