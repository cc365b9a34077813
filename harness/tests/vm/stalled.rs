//! A disk that stops responding during a run: the state folder is on a file system that can be stalled.
//!
//! Records may be lost, but Ctrl-C, the alarm and deadlines still work, and the process ends with the right exit code while one
//! of its threads still hangs in a write.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::lab::{Bench, Started, is_within};
use crate::stallfs::{StallFs, Stalled};

/// The longest time promised from a signal, or the death of a VM, to its event on standard output.
const PROMISED: Duration = Duration::from_millis(500);
/// The longest time to the end of the process. Until then, the harness ends the lab, and waits a while for the disk.
const END: Duration = Duration::from_secs(30);

/// A bench whose state folder can stall, with a run in it.
struct Scene {
    run: Started,
    fs: StallFs,
    bench: Bench,
}

impl Scene {
    fn start(bench: Bench, fs: StallFs) -> Self {
        let run = bench.start_one_server("settle_ms: 10000\n");
        Self { run, fs, bench }
    }

    fn new(bench: Bench) -> Self {
        let fs = stalling(&bench);
        Self::start(bench, fs)
    }

    /// Waits for a phase, stalls the disk, and waits until a request hangs.
    fn stall_in(&mut self, phase: &str, what: Stalled) {
        self.run.wait_for_phase(phase);
        self.fs.stall(what);
        self.fs.wait_until_it_hangs();
    }

    /// Measures how long after `since` an event of this kind is on standard output.
    #[track_caller]
    fn assert_shown_in_time(&mut self, since: Instant, kind: &str, needle: &str) {
        self.run.wait_for(kind, |event| event[kind].is_object() && event.to_string().contains(needle));
        let took = since.elapsed();
        println!("{kind} {needle}: told after {:.3} s; promised: {:.1} s", took.as_secs_f64(), PROMISED.as_secs_f64());
        assert!(is_within(took, PROMISED), "{took:?}");
    }

    /// Reads events until the run says that it waits for the disk of a folder below `state/`.
    #[track_caller]
    fn wait_until_it_waits_for(&mut self, folder: &str) {
        self.run.wait_for("the wait for the disk", |event| is_wait_for(event, folder));
    }

    /// Waits for the end of a run whose disk still hangs. Asserts the exit code, and that no process is left.
    #[track_caller]
    fn ends_while_it_hangs(self, since: Instant, code: i32) -> (Vec<Value>, StallFs, Bench) {
        assert!(self.fs.hangs(), "the disk answers");
        let (ended, events) = self.run.finish();
        println!("ended after {:.1} s", since.elapsed().as_secs_f64());
        assert_eq!(ended, Some(code), "{events:#?}");
        assert!(since.elapsed() < END, "{:?}", since.elapsed());
        assert_eq!(self.bench.processes(), Vec::<String>::new());
        assert!(events.last().unwrap()["event"]["run-finished"].is_object(), "{events:#?}");
        let reported =
            events.iter().any(|event| event.to_string().contains("failed to save the verdict: the disk holding "));
        assert!(reported, "{events:#?}");
        (events, self.fs, self.bench)
    }
}

fn is_wait_for(event: &Value, folder: &str) -> bool {
    let message = event["warning"]["message"].as_str().unwrap_or_default();
    message.starts_with("waiting up to ") && message.contains(&format!("/state/{folder}/"))
}

fn stalling(bench: &Bench) -> StallFs {
    StallFs::mount(&bench.path().join("behind"), &bench.path().join("state"))
}

/// The run folder within the backing folder.
fn run_dir(fs: &StallFs) -> PathBuf {
    std::fs::read_dir(fs.behind.join("runs")).unwrap().map(|entry| entry.unwrap().path()).next().unwrap()
}

#[test]
fn an_interruption_acts_while_the_records_stall() {
    let mut scene = Scene::new(Bench::booted());
    scene.stall_in("primary", Stalled::RecordWrites);
    let asked = Instant::now();
    scene.run.signal(Signal::SIGINT);
    scene.assert_shown_in_time(asked, "interrupted", "SIGINT");
    let (_, fs, _bench) = scene.ends_while_it_hangs(asked, 130);
    assert!(!run_dir(&fs).join("verdict.json").exists());
    assert_eq!(std::fs::read_dir(fs.behind.join("labs")).unwrap().count(), 0, "the lab's disk answered");
}

#[test]
fn a_vm_death_is_reported_while_the_records_stall() {
    let mut scene = Scene::new(Bench::booted());
    scene.stall_in("primary", Stalled::RecordWrites);
    scene.bench.kill_one("qemu-system-x86_64");
    let died = Instant::now();
    scene.assert_shown_in_time(died, "machine-event", "QEMU killed by signal 9");
    scene.run.wait_for("the end of the wait", |event| event["phase-finished"]["phase"] == "primary");
    println!("the phase ended after {:.3} s", died.elapsed().as_secs_f64());
    assert!(is_within(died.elapsed(), Duration::from_secs(2)), "{:?}", died.elapsed());
    scene.wait_until_it_waits_for("runs");
    // The signal ends the wait, and does not change the result.
    scene.run.signal(Signal::SIGINT);
    scene.ends_while_it_hangs(Instant::now(), 3);
}

#[test]
fn an_interruption_acts_while_everything_stalls_and_leftovers_are_reported() {
    let mut scene = Scene::new(Bench::booted());
    scene.stall_in("primary", Stalled::All);
    let asked = Instant::now();
    scene.run.signal(Signal::SIGINT);
    scene.assert_shown_in_time(asked, "interrupted", "SIGINT");
    let (events, fs, bench) = scene.ends_while_it_hangs(asked, 130);
    let teardown = events.iter().find(|event| event["event"]["phase-finished"]["phase"] == "teardown").unwrap();
    let note = teardown["event"]["phase-finished"]["note"].as_str().unwrap();
    assert!(note.contains("state/labs/") && note.contains("the disk did not respond within "), "{note}");
    // `harness clean` removes the folder once the disk answers, as the note says.
    fs.stall(Stalled::Nothing);
    assert!(bench.harness(&["clean"]).output().unwrap().status.success());
    bench.assert_clean();
}

#[test]
fn a_deadline_acts_while_everything_stalls() {
    let bench = Bench::new();
    let fs = stalling(&bench);
    fs.stall(Stalled::AllFromStatfs);
    let mut scene = Scene::start(bench, fs);
    scene.run.wait_for_phase("preflight");
    let began = Instant::now();
    scene.fs.wait_until_it_hangs();
    scene.run.wait_for("the deadline", |event| {
        let finished = &event["phase-finished"];
        finished["phase"] == "preflight"
            && finished.to_string().contains("gave up waiting for tools, folders and disk space")
    });
    let (limit, took) = (Duration::from_secs(30), began.elapsed());
    println!("a deadline of 30 s acted after {:.3} s", took.as_secs_f64());
    assert!(is_within(took.saturating_sub(limit), Duration::from_secs(2)), "{took:?}");
    scene.wait_until_it_waits_for("labs");
    scene.fs.stall(Stalled::Nothing);
    let (code, events) = scene.run.finish();
    assert_eq!(code, Some(3), "{events:#?}");
    assert_eq!(scene.bench.verdict()["failure"]["phase"], "preflight");
    scene.bench.assert_clean();
}

#[test]
fn a_run_survives_a_stall_and_loses_no_record() {
    // A cold boot's journal gives the recorder more data to buffer.
    let mut scene = Scene::new(Bench::new());
    scene.stall_in("primary", Stalled::RecordWrites);
    let mut seen = Vec::new();
    // The rest of the run passes without the disk.
    scene.run.wait_for("the wait for the disk", |event| {
        seen.push(event.to_string());
        is_wait_for(event, "runs")
    });
    assert!(scene.fs.hangs());
    assert!(seen.iter().any(|event| event.contains("the run folder's disk has not responded for ")), "{seen:#?}");
    scene.fs.stall(Stalled::Nothing);
    let (code, rest) = scene.run.finish();
    assert_eq!(code, Some(0), "{rest:#?}");
    seen.extend(rest.iter().map(|event| event["event"].to_string()));
    assert!(seen.iter().any(|event| event.contains("the run folder's disk is responding again")), "{seen:#?}");
    scene.bench.assert_clean();
    let dir = scene.bench.newest_run();
    let verdict = scene.bench.verdict();
    assert_eq!(verdict["passed"], true);
    let recorded = std::fs::read_to_string(dir.join("events.ndjson")).unwrap();
    let recorded: Vec<Value> = recorded.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let recorded: Vec<String> = recorded.iter().map(|event| event["event"].to_string()).collect();
    // One server's records fit into the queue many times over.
    assert!(verdict["records_lost"].is_null(), "{verdict:#}");
    let missing: Vec<_> = seen.iter().filter(|event| !recorded.contains(event)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
    let journal = std::fs::read_to_string(dir.join("nodes/server-1/journal.log")).unwrap();
    assert!(journal.lines().count() > 100, "{journal}");
}
