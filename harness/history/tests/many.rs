//! Queries over many runs: whether the answers are right, and how long they take.
//!
//! `cargo test --release -p history --test many -- --ignored --nocapture` generates 100,000 runs and prints timings.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant, SystemTime};

use camino::Utf8Path;
use history::{Bounds, Filter, Outcome, Series, Store};
use jiff::Timestamp;
use serde_json::{Value, json};
use verdict::Phase;

/// Every 20th run fails.
const FAILS_EVERY: usize = 20;
const SCENARIOS: [&str; 5] = ["smoke", "simple", "dhcp-simple", "vlans", "bonding-vlans"];

/// Generates one run every three minutes up to now, with several runs of each scenario per commit.
fn generate_runs(runs: &Utf8Path, from: usize, count: usize) {
    let now = Timestamp::now().as_second();
    let phases =
        ["preflight", "image", "boot", "network", "identify", "sanitize", "primary", "settle", "join", "verify"];
    let took = |phase: &&str| json!({"phase": phase, "node": "server-1", "outcome": "ok", "elapsed_ms": 4200, "attempts": 1, "note": "as it should be"});
    let phases: Vec<Value> = phases.iter().flat_map(|phase| [took(phase), took(phase)]).collect();
    let line = json!({"sign": "leader-lost", "says": "etcd lost its leader", "node": "server-1", "source": "etcd", "origin": "journal",
        "line": 7, "at": null, "text": "lost leader 8e9e05c52164694d at term 2 in a line of usual length, as they are", "count": 3});
    for n in from..from + count {
        let (scenario, commit, failed) = (SCENARIOS[n % 5], format!("{:040x}", n / 50), n % FAILS_EVERY == 3);
        let id = format!("r{n}-{scenario}-{n:06}");
        let started = Timestamp::from_second(now - 180 * n as i64).unwrap();
        let header = json!({"schema_version": 1, "run": id, "lab": "l", "scenario": scenario, "k3s": "k3s v1.35.0+k3s1", "started": started,
            "command": ["harness", "run", scenario], "harness_version": "0.1.0", "pid": 1,
            "tested": {"kind": "scenario", "digest": format!("{:064x}", n % 5), "k3s_sha256": format!("{:064x}", 7)},
            "origin": {"sources": {"commit": commit, "branch": "main", "dirty": false}, "runner": {"name": "runner-1", "kind": "4 cores"}}});
        let mode = if failed { json!("FM-1") } else { Value::Null };
        let blame = if failed { json!("product") } else { Value::Null };
        let evidence: Vec<&Value> = if failed { vec![&line; 6] } else { Vec::new() };
        let report = json!({"run": id, "passed": !failed, "blame": blame, "elapsed_ms": 60_000, "phases": phases, "image": "i", "slowdown": 1.0,
            "failure": if failed { json!({"phase": "join", "node": "server-1", "chain": ["it took too long"]}) } else { Value::Null },
            "verdict": {"id": mode, "name": "etcd loses quorum", "evidence": evidence}, "context": {"host": {"cores": 4, "accel": "kvm"}}});
        let folder = runs.join(&id);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("run.json"), header.to_string()).unwrap();
        fs::write(folder.join("verdict.json"), report.to_string()).unwrap();
        fs::write(folder.join("events.ndjson"), "{}\n").unwrap();
    }
}

/// Runs `work`, prints how long it took, and returns its result and duration.
fn timed<T>(what: &str, work: impl FnOnce() -> T) -> (T, Duration) {
    let began = Instant::now();
    let done = work();
    let took = began.elapsed();
    println!("{:>9.1} ms  {what}", took.as_secs_f64() * 1000.0);
    (done, took)
}

/// Runs each command's queries on a freshly opened index. Returns the longest duration.
fn run_queries(state: &Utf8Path, runs: usize) -> Duration {
    let mut longest = Duration::ZERO;
    let mut command = |what: &str, work: &dyn Fn(&Store) -> usize| {
        let asked = || {
            let mut store = Store::open(state).unwrap().0;
            assert_eq!(store.sync().unwrap().added, 0);
            work(&store)
        };
        let (found, took) = timed(what, asked);
        longest = longest.max(took);
        found
    };
    let all = Filter::default;
    let fortnight = Timestamp::now() - jiff::SignedDuration::from_hours(14 * 24);
    let found = command("history", &|store| {
        store.runs(&all(), 30).unwrap().len() + usize::try_from(store.count(&all()).unwrap().runs).unwrap()
    });
    assert_eq!(found, runs + 30);
    let rare = Filter { mode: Some("FM-7".to_owned()), ..all() };
    assert_eq!(command("history --verdict FM-7 (none)", &|store| store.runs(&rare, 30).unwrap().len()), 0);
    let flaky = command("flaky runs of all", &|store| usize::try_from(store.count(&all()).unwrap().flaky).unwrap());
    // Each commit's 50 runs have passes of every scenario.
    assert_eq!(flaky, runs / FAILS_EVERY);
    let end = format!("{:06}", runs / 2);
    command("show, by the end of an id", &|store| {
        let shown = store.run(&end).unwrap().run;
        assert!(store.episode_of(&shown.id).unwrap().is_some());
        shown.details.phases.len()
    });
    command("history lost", &|store| store.lost_time(&all()).unwrap().len());
    command("metrics", &|store| store.totals().unwrap().len());
    command("points of 14 days", &|store| {
        store.points(&Series { since: Some(fortnight), ..Series::default() }).unwrap().len()
    });
    // The only query that reads every run's document.
    let read = || {
        let (mut passed, mut took) = (0, BTreeSet::new());
        let each = |_: &str, _, phases: &[(Phase, u64)]| {
            passed += 1;
            took.extend(phases.iter().copied());
        };
        Store::open(state).unwrap().0.phases(&Series::default(), each).unwrap();
        (passed, took)
    };
    let ((passed, took), _) = timed("history page: what phases took", read);
    assert_eq!(passed, runs - runs / FAILS_EVERY);
    // Two parts of 4.2 s each, either concurrent or sequential.
    assert!(took.len() == 10 && took.contains(&(Phase::Boot, 4200)) && took.contains(&(Phase::Join, 8400)), "{took:?}");
    let bounds = Bounds { runs: Some(runs / 2), ..Bounds::default() };
    let collect = || Store::open(state).unwrap().0.collect(bounds, true).unwrap().gone.len();
    let (gone, took) = timed("history gc --dry-run", collect);
    assert_eq!(gone, runs / 2);
    longest.max(took)
}

/// Backdates the runs folder so that its modification time is trusted, and syncs the index.
fn backdate_and_sync(state: &Utf8Path) {
    let before = SystemTime::now() - Duration::from_secs(60);
    fs::File::open(state.join("runs")).unwrap().set_modified(before).unwrap();
    Store::open(state).unwrap().0.sync().unwrap();
}

#[test]
fn queries_are_correct_for_thousands_of_runs() {
    const RUNS: usize = 2_000;
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (here, there) = (Utf8Path::from_path(here.path()).unwrap(), Utf8Path::from_path(there.path()).unwrap());
    generate_runs(&there.join("runs"), 0, RUNS);
    let mut store = Store::open(here).unwrap().0;
    assert_eq!(store.import(there).unwrap().added, RUNS);
    backdate_and_sync(here);
    run_queries(here, RUNS);
    let passed = Filter { outcome: Some(Outcome::Passed), ..Filter::default() };
    assert!(store.runs(&passed, RUNS).unwrap().iter().all(|listed| !listed.flaky), "a run that passed is never flaky");
}

#[test]
#[ignore = "makes 100,000 runs; its times mean something in a release build on a quiet machine"]
fn a_hundred_thousand_runs() {
    const RUNS: usize = 100_000;
    const IMPORTED: usize = 10_000;
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (here, there) = (Utf8Path::from_path(here.path()).unwrap(), Utf8Path::from_path(there.path()).unwrap());
    timed("making the folders", || generate_runs(&here.join("runs"), 0, RUNS - IMPORTED));
    generate_runs(&there.join("runs"), RUNS - IMPORTED, IMPORTED);
    let mut store = Store::open(here).unwrap().0;
    timed("making the index", || store.sync().unwrap());
    let (imported, import) = timed("importing 10,000 runs", || store.import(there).unwrap());
    assert_eq!(imported.added, IMPORTED);
    timed("looking for new runs", || store.sync().unwrap());
    backdate_and_sync(here);
    let longest = run_queries(here, RUNS);
    assert!(import < Duration::from_secs(10) && longest < Duration::from_millis(200), "{import:?}, {longest:?}");
}
