//! Runs that end early: their QEMU is killed in each phase in which there is one, signals ask them to end, or k3s gets no further.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use serde_json::Value;

use crate::confined::assert_confined;
use crate::lab::{Bench, ONE_SERVER, Started, is_within};

/// Time limit from the death of a QEMU to the end of the run. It covers collecting evidence (three seconds at most) and
/// tearing down the rest of the lab. The goal is 5 s.
const SOON: Duration = Duration::from_secs(10);
/// The time in which all processes have to be gone after a second signal.
const GONE_WITHIN: Duration = Duration::from_secs(2);

/// The fields that follow [`ONE_SERVER`] in a scenario of one server, and in one of two.
const ONE: &str = "settle_ms: 2000\n";
const TWO: &str = "  - {name: server-2, role: server, vcpus: 1}\nsettle_ms: 1000\n";

/// Kills a QEMU as soon as the phase has begun.
fn killed_in(scenario: &str, phase: &str) {
    let bench = Bench::for_phase(phase);
    let mut run = bench.start_one_server(scenario);
    run.wait_for(phase, |event| {
        let started = &event["phase-started"];
        // `boot` and `network` have a part on the host, too: the one in a guest counts.
        started["phase"] == phase && (started["node"].is_string() || phase == "verify")
    });
    bench.kill_one("qemu-system-x86_64");
    let began = Instant::now();
    let (code, events) = run.finish();
    assert_eq!(code, Some(3), "{phase}: a killed QEMU is the environment's doing: {events:#?}");
    let took = began.elapsed();
    assert!(is_within(took, SOON), "{phase}: the run went on for {took:?}");
    bench.assert_clean();
    let verdict = bench.verdict();
    let failure = &verdict["failure"];
    let chain = failure["chain"][0].as_str().unwrap();
    assert!(chain.contains(": QEMU killed by signal 9"), "{phase}: {failure:#}");
    assert!(failure["node"].is_string(), "{phase}: {failure:#}");
    let seen = |node: &Value| {
        let log = bench.newest_run().join("nodes").join(node.as_str().unwrap()).join("qmp.log");
        std::fs::read_to_string(log).unwrap()
    };
    assert!(seen(&failure["node"]).contains("Z QEMU killed by signal 9"), "{phase}: not in qmp.log");
    let open = unfinished(&bench);
    assert!(open.is_empty(), "{phase}: begun and never ended: {open:?}");
    println!("{phase}: failed in {} after {:.1} s", failure["phase"], began.elapsed().as_secs_f64());
}

/// Phases that the recorded events show to have begun and not to have ended.
fn unfinished(bench: &Bench) -> Vec<String> {
    let events = std::fs::read_to_string(bench.newest_run().join("events.ndjson")).unwrap();
    let mut open = Vec::new();
    for line in events.lines() {
        let event: Value = serde_json::from_str(line).expect("a line of events.ndjson is no document");
        let place = |of: &Value| format!("{} {}", of["phase"], of["node"]);
        if event["event"]["phase-started"].is_object() {
            open.push(place(&event["event"]["phase-started"]));
        } else if event["event"]["phase-finished"].is_object() {
            let ended = place(&event["event"]["phase-finished"]);
            open.retain(|place| *place != ended);
        }
    }
    assert!(events.lines().last().unwrap().contains("run-finished"), "{events}");
    open
}

#[test]
fn a_qemu_killed_in_each_phase_ends_the_wait_and_is_named() {
    for phase in ["boot", "network", "primary", "settle"] {
        killed_in(ONE, phase);
    }
}

#[test]
fn a_qemu_killed_in_join_ends_the_wait_and_is_named() {
    killed_in(TWO, "join");
}

#[test]
#[ignore = "two minutes: `ci/test endurance` runs it"]
fn a_qemu_killed_in_the_other_phases_ends_the_wait_and_is_named() {
    for phase in ["identify", "sanitize", "verify"] {
        killed_in(ONE, phase);
    }
    killed_in(TWO, "prewarm");
}

const RUN: [&str; 6] = ["run", "simple", "--k3s", "standin", "--format", "json"];

/// Asserts that a run that got one signal has torn down its lab cleanly, and that its records are complete.
#[track_caller]
fn assert_ended_in_order(bench: &Bench, events: &[Value], signal: Signal) {
    bench.assert_clean();
    let verdict = bench.verdict();
    assert_eq!(verdict["failure"]["chain"][0], format!("interrupted by {signal}"), "{verdict:#}");
    assert!(
        !verdict.to_string().contains("aborted by a second signal"),
        "one interruption was taken for two: {verdict:#}"
    );
    assert_eq!((&verdict["exit_code"], &verdict["passed"]), (&130.into(), &false.into()));
    assert_eq!(verdict["verdict"]["outcome"], "interrupted", "{verdict:#}");
    let torn_down = events.iter().any(|event| {
        let finished = &event["event"]["phase-finished"];
        finished["phase"] == "teardown" && finished["outcome"] == "ok"
    });
    assert!(torn_down, "{signal}: {events:#?}");
    assert_eq!(unfinished(bench), Vec::<String>::new());
    let header = std::fs::read(bench.newest_run().join("run.json")).unwrap();
    assert!(serde_json::from_slice::<Value>(&header).is_ok(), "{signal}");
}

#[test]
fn one_signal_ends_a_run_in_order() {
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let bench = Bench::new();
        let mut run = bench.start("simple");
        run.wait_for_phase("boot");
        run.signal(signal);
        let (code, events) = run.finish();
        assert_eq!(code, Some(130), "{signal}");
        assert_ended_in_order(&bench, &events, signal);
    }
}

/// GNU `timeout` signals its child, and then the child's whole process group.
#[test]
fn a_timeout_is_one_interruption() {
    for (its_args, signal) in [(&["600"][..], Signal::SIGTERM), (&["-s", "INT", "600"], Signal::SIGINT)] {
        let bench = Bench::new();
        let mut run = Started::new(bench.harness_under("timeout", its_args, &RUN));
        run.wait_for_phase("boot");
        // SIGALRM tells `timeout` that its time is over.
        run.signal(Signal::SIGALRM);
        let (code, events) = run.finish();
        assert_eq!(code, Some(124), "`timeout` did not take it for the end of its time");
        assert_ended_in_order(&bench, &events, signal);
    }
}

#[test]
fn a_group_that_is_signalled_twice_at_once_is_interrupted_once() {
    let bench = Bench::new();
    let mut command = bench.harness(&RUN);
    command.process_group(0);
    let mut run = Started::new(command);
    run.wait_for_phase("boot");
    let group = Pid::from_raw(run.child.id().try_into().unwrap());
    killpg(group, Signal::SIGINT).unwrap();
    killpg(group, Signal::SIGINT).unwrap();
    let (code, events) = run.finish();
    assert_eq!(code, Some(130));
    assert_ended_in_order(&bench, &events, Signal::SIGINT);
}

/// systemd stops a service by signalling each of its processes, so the VMs may exit before the harness gets its signal.
/// The test first checks that they are confined.
#[test]
fn a_service_that_is_stopped_is_interrupted_and_did_not_fail() {
    let bench = Bench::booted();
    let mut run = bench.start_one_server(TWO);
    run.wait_for_phase("primary");
    assert_confined(&bench);
    let parts = ["qemu-system-x86_64", "vde_switch"].map(|program| bench.pids_of(program)).concat();
    assert!(parts.len() >= 3, "{parts:?}");
    for pid in parts {
        kill(Pid::from_raw(pid), Signal::SIGTERM).unwrap();
    }
    run.signal(Signal::SIGTERM);
    let (code, events) = run.finish();
    assert_eq!(code, Some(130), "{events:#?}");
    assert_ended_in_order(&bench, &events, Signal::SIGTERM);
}

/// Ends a run as GitHub cancels a job: SIGINT, SIGTERM after some time, SIGKILL 2.5 s later.
fn cancel(run: &mut Started, patience: Duration) {
    run.signal(Signal::SIGINT);
    if !run.ends_within(patience) {
        run.signal(Signal::SIGTERM);
        if !run.ends_within(Duration::from_millis(2_500)) {
            println!("it had to be killed");
            run.child.kill().unwrap();
        }
    }
}

/// Asserts that there is a verdict, however the run ended, and that no record is truncated.
#[track_caller]
fn assert_judged(bench: &Bench) {
    let verdict = bench.verdict();
    assert_eq!((&verdict["exit_code"], &verdict["verdict"]["outcome"]), (&130.into(), &"interrupted".into()));
    assert!(verdict["phases"].as_array().unwrap().len() > 3, "what was done is not in it: {verdict:#}");
    assert!(verdict["context"]["host"]["load_1m"].is_number(), "the host is not in it: {verdict:#}");
    let events = std::fs::read_to_string(bench.newest_run().join("events.ndjson")).unwrap();
    for line in events.lines() {
        assert!(serde_json::from_str::<Value>(line).is_ok(), "cut: {line}");
    }
}

#[test]
fn a_job_that_is_cancelled_has_its_verdict_before_it_is_killed() {
    let bench = Bench::new();
    let mut run = bench.start("simple");
    run.wait_for_phase("boot");
    cancel(&mut run, Duration::from_millis(7_500));
    run.finish();
    assert_judged(&bench);
    bench.assert_gone_within(GONE_WITHIN);
}

/// The VMs are stopped, so that teardown is slow. The second signal ends the run at once, and the verdict contains what
/// was known by then.
#[test]
fn a_second_signal_ends_a_run_at_once_with_what_it_knew() {
    let bench = Bench::new();
    let mut run = bench.start("simple");
    run.wait_for_phase("boot");
    for pid in bench.pids_of("qemu-system-x86_64") {
        kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
    }
    cancel(&mut run, Duration::from_millis(1_200));
    let (code, events) = run.finish();
    assert_eq!(code, Some(130), "{events:#?}");
    bench.assert_gone_within(GONE_WITHIN);
    assert_judged(&bench);
    let last = &events.last().unwrap()["event"]["run-finished"];
    assert_eq!(last["exit_code"], 130, "{events:#?}");
    let torn_down = events.iter().any(|event| event["event"]["phase-finished"]["phase"] == "teardown");
    assert!(!torn_down, "it was not ended at once: {events:#?}");
}

#[test]
fn a_cable_that_the_scenario_has_pulled_does_not_explain_ctrl_c() {
    let bench = Bench::booted();
    let steps = "  - unplug: eth1
    on: web
    during:
      - {run: journalctl -b | grep 'eth1. Lost carrier', on: web, within: 30s}
      - {name: waiting, host: sleep 600}
";
    bench.write("one.yaml", &[crate::moments::ONE_MACHINE, steps].concat());
    let mut run = bench.start("./one.yaml");
    run.wait_for("the guest to notice", |event| event.to_string().contains("2: waiting"));
    run.signal(Signal::SIGINT);
    assert_eq!(run.finish().0, Some(130));

    let report = bench.verdict();
    assert_eq!(report["context"]["ruled_out"][0]["mode"], "LINK-DOWN", "{report:#}");
    let diagnosed = bench.harness(&["diagnose", "--json", bench.newest_run().to_str().unwrap()]).output().unwrap();
    let diagnosed: Value = serde_json::from_slice(&diagnosed.stdout).unwrap();
    for verdict in [&report["verdict"], &diagnosed] {
        assert_eq!(verdict["name"], "interrupted", "{verdict:#}");
    }
}

/// k3s loses its leases as if it were starved, and is started again. Then the job's time is up.
#[test]
fn an_interrupted_run_says_what_it_knew() {
    let bench = Bench::booted();
    bench.write("long.yaml", &format!("{ONE_SERVER}settle_ms: 600000\n"));
    let args = ["run", "./long.yaml", "--k3s", "standin", "--format", "plain"];
    let mut run = bench.harness_under("timeout", &["1200"], &args).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(run.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut wait_for = |needle: &str| lines.find(|line| line.contains(needle)).expect(needle);
    wait_for("settle     server-1   … ");
    assert!(bench.exec("pkill -STOP -x etcd").status.success());
    wait_for("is being restarted by systemd: the first restart");
    kill(Pid::from_raw(run.id().try_into().unwrap()), Signal::SIGALRM).unwrap();
    let printed = lines.collect::<Vec<_>>().join("\n");
    assert_eq!(run.wait().unwrap().code(), Some(124), "{printed}");
    bench.assert_clean();
    println!("{printed}");
    for needle in ["INTERRUPTED one after ", "until then: FM-1 ", "k3s-server.service on server-1 once", "  host: "] {
        assert!(printed.contains(needle), "not said: {needle}");
    }
    let verdict = bench.verdict();
    assert_eq!(verdict["verdict"]["id"], "FM-1", "{verdict:#}");
    assert_eq!(verdict["restarts"][0]["restarts"], 1, "{verdict:#}");
    let events = std::fs::read_to_string(bench.newest_run().join("events.ndjson")).unwrap();
    let last: Value = serde_json::from_str(events.lines().last().unwrap()).unwrap();
    let last = &last["event"]["run-finished"];
    assert!(last["finding"].as_str().unwrap().starts_with("FM-1 "), "{last:#}");
    assert_eq!((&last["restarts"][0]["restarts"], last["host"].is_object()), (&1.into(), true), "{last:#}");
    // One line for each change, and not one a second.
    let progress = events.lines().filter(|line| line.contains("phase-progress")).count();
    assert!(progress < 20, "{events}");
    // Diagnosing the run's folder alone gives the same result.
    let diagnosed = bench.harness(&["diagnose", "--json", bench.newest_run().to_str().unwrap()]).output().unwrap();
    let diagnosed: Value = serde_json::from_slice(&diagnosed.stdout).unwrap();
    assert_eq!((&diagnosed["id"], &diagnosed["outcome"]), (&"FM-1".into(), &"interrupted".into()), "{diagnosed:#}");
}

/// At every start, k3s finds a file in place of its folder.
const STUCK_RECIPE: &str = r#"name: stuck
extends: debian-k3s
files:
  - path: /etc/systemd/system/k3s-server.service.d/30-stuck.conf
    content: |
      [Service]
      ExecStartPre=/bin/sh -c "rm -rf /var/lib/rancher/k3s/server; mkdir -p /var/lib/rancher/k3s; touch /var/lib/rancher/k3s/server"
"#;

#[test]
fn a_k3s_without_progress_fails_before_the_deadline() {
    let bench = Bench::new();
    bench.write("images/recipes/stuck.yaml", STUCK_RECIPE);
    bench.write("stuck.yaml", &format!("{ONE_SERVER}{ONE}image: stuck\n"));
    let run = bench.run("./stuck.yaml", &[]);
    bench.assert_clean();
    run.assert_exit(1);
    let verdict = run.json("verdict.json");
    let (failure, chain) = (&verdict["failure"], verdict["failure"]["chain"].to_string());
    assert_eq!(
        (&failure["phase"], &failure["node"], &failure["timed_out"]),
        (&"primary".into(), &"server-1".into(), &false.into())
    );
    assert!(chain.contains("k3s-server.service exited 3 times in a row with the same error"), "{verdict:#}");
    assert!(chain.contains("level=fatal"), "{verdict:#}");
}
