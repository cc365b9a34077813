//! Tests of `harness detect`: how often a scenario fails over many runs, and which failures do not count.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::lab::Bench;

/// A guest whose kernel panics as k3s starts, with every odd seed.
const SEEDED: &str = r"
name: seeded
description: panics with every second seed
profile: simple
debian_defaults: false
settle_ms: 0
nodes:
  - {name: server-1, role: server, vcpus: 1}
files:
  - path: /etc/seeded
    content: |
      [ $((HARNESS_SEED % 2)) = 0 ] && exit 0
      echo c > /proc/sysrq-trigger
  - path: /etc/systemd/system/k3s-server.service.d/30-seeded.conf
    content: |
      [Service]
      ExecStartPre=/bin/sh /etc/seeded
";

fn start(bench: &Bench, args: &[&str]) -> Child {
    bench.write("seeded.yaml", SEEDED);
    let args = [&["detect", "./seeded.yaml", "--k3s", "standin", "--json"], args].concat();
    bench.harness(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn finish(mut child: Child) -> (Option<i32>, Value) {
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    (child.wait().unwrap().code(), serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")))
}

#[test]
fn a_seeded_failure_has_its_rate() {
    let bench = Bench::new();
    // From seed 0, the attempts get seeds that are odd, even, even and even.
    let (code, report) = finish(start(&bench, &["--runs", "4", "--parallel", "2", "--seed", "0"]));
    assert_eq!(code, Some(1), "{report:#}");
    let conclusion = &report["conclusion"];
    assert_eq!(conclusion["tally"], serde_json::json!({ "runs": 4, "failures": 1 }), "{report:#}");
    assert_eq!(
        (&conclusion["severity"], &conclusion["failures"][0]["mode"]),
        (&"medium".into(), &"GUEST-PANIC".into())
    );
    assert_eq!(conclusion["failures"][0]["attempts"], serde_json::json!([1]));
    assert!(conclusion["k3s"].as_str().unwrap().contains("NOT real k3s"), "{report:#}");
    bench.assert_clean();
}

#[test]
fn an_environment_failure_is_retried_and_an_interruption_keeps_results() {
    let bench = Bench::new();
    let mut child = start(&bench, &["--runs", "4", "--seed", "21"]);
    // The command prints a line for each attempt that has ended.
    let mut progress = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let began = Instant::now();
    while bench.pids_of("qemu-system-x86_64").is_empty() {
        assert!(began.elapsed() < Duration::from_secs(300), "no VM has started");
        std::thread::sleep(Duration::from_millis(20));
    }
    bench.kill_one("qemu-system-x86_64");
    let set_aside = progress.by_ref().find(|line| line.contains("attempt   1")).unwrap();
    assert!(set_aside.contains("set aside, will be rerun"), "{set_aside}");
    let passed = progress.by_ref().find(|line| line.contains("attempt   1")).unwrap();
    assert!(passed.contains("passed"), "{passed}");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(child.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    // The rest of standard error is read, so that a full pipe does not block the command.
    let rest = std::thread::spawn(move || progress.collect::<Vec<_>>());
    let (code, report) = finish(child);
    assert_eq!(code, Some(130), "{report:#} {:#?}", rest.join());
    let tries = report["attempts"][0]["tries"].as_array().unwrap();
    let ends: Vec<_> = tries.iter().map(|one| one["end"].as_str().unwrap()).collect();
    assert_eq!(ends, ["set-aside", "passed"], "{report:#}");
    assert_eq!(report["conclusion"]["tally"], serde_json::json!({ "runs": 1, "failures": 0 }), "{report:#}");
    bench.assert_clean();
}
