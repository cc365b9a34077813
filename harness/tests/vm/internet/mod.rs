//! `internet: true`, the loss of the uplink, and the proxy into the lab.

pub(crate) mod outside;

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use record::fault::FaultStage;

use crate::lab::{Bench, output_of};
use crate::receipts::Receipt;

const SCENARIO: &str = include_str!("scenario.yaml");

/// The scenario with one step instead of its own.
fn with_step(script: &str) -> String {
    format!("{}steps: [{{run: '{script}', on: a}}]\n", SCENARIO.split_once("steps:").unwrap().0)
}

#[test]
fn a_node_downloads_through_faults_cold_warm_and_thawed() {
    let bench = Bench::new().with_own_cache();
    outside::enter(&bench);
    bench.write("net.yaml", SCENARIO);
    let options = ["--warm=booted", "--allow-address", "10.9.0.0/16,198.51.100.0/24"];
    let cold = bench.run("./net.yaml", &options);
    cold.assert_exit(0);
    cold.assert_said(&["note: the nodes can reach the internet"]);
    assert!(Receipt::complete(&cold.dir, "uplink off").figure(FaultStage::Observed, "") >= 1.0);
    let warm = bench.run("./net.yaml", &[&options[..], &["--keep"]].concat());
    warm.assert_exit(0);
    warm.assert_said(&["resuming machines"]);

    // A thawed lab has only the permissions of `thaw`.
    output_of(&mut bench.harness(&["freeze", "--as", "net"]));
    let thawed = output_of(&mut bench.harness(&["thaw", "net"]));
    let get = |name| bench.harness(&["exec", "a", "--", "curl", "-fsS", name]).status().unwrap().code();
    assert_eq!([get("files.example"), get("mirror.example")], [Some(0), Some(7)]);
    let shown = thawed.lines().find(|line| line.contains("curl --proxy")).unwrap().replace("PORT", "80");
    assert_eq!(output_of(Command::new("sh").args(["-c", &shown]).env_remove("no_proxy")), "from inside\n");
    output_of(&mut bench.harness(&["stop"]));
    bench.assert_clean();
}

#[test]
fn a_failed_download_is_explained_and_sigkill_leaves_nothing() {
    let bench = Bench::new().with_own_cache();
    outside::enter(&bench);
    for (url, has_internet, blame, said) in [
        ("down.example", true, "environment", "this machine failed to connect to down.example"),
        ("unknown.example", true, "environment", "this machine failed to resolve unknown.example"),
        ("intranet.example", true, "configuration", "--allow-address 10.8.0.1"),
        ("files.example | grep other", true, "product", "command exited 1"),
        ("files.example", false, "product", "if files.example is outside the lab, set `internet: true`"),
    ] {
        let scenario = with_step(&format!("RES_OPTIONS=timeout:1 curl -s http://{url}"));
        bench.write("net.yaml", &scenario.replace("internet: true", &format!("internet: {has_internet}")));
        let run = bench.run("./net.yaml", &["--warm=booted"]);
        run.assert_said(&[said]);
        assert_eq!(run.json("verdict.json")["blame"], blame);
    }

    bench.write("net.yaml", &with_step("sleep 1d"));
    let mut run = bench.start("./net.yaml");
    run.wait_for_phase("boot");
    assert!(bench.processes().iter().any(|line| line.contains("gateway on")), "{:?}", bench.processes());
    run.signal(Signal::SIGKILL);
    bench.assert_gone_within(Duration::from_secs(2));
}
