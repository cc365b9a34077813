//! Faults of machines and their disks. The scenarios check each effect from inside, and the tests check the receipts.

use std::time::Duration;

use jiff::Timestamp;
use nix::sys::signal::Signal;
use record::fault::FaultStage::{Applied, Gone, Lifted, NotGone, NotObserved, Observed};

use crate::lab::{Bench, Run, Started};
use crate::receipts::Receipt;

/// The time in which all processes have to be gone after a SIGKILL of the harness.
const GONE_WITHIN: Duration = Duration::from_secs(2);

const ONE_MACHINE: &str = "name: one\ndescription: one machine\nprofile: simple\ndebian_defaults: false\nnodes: [{name: web, role: helper, vcpus: 1}]\nsteps:\n";

#[track_caller]
fn passes(bench: &Bench, scenario: &str) -> Run {
    bench.write("faults.yaml", scenario);
    let run = bench.run("./faults.yaml", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    run
}

/// The time of the line with this mark in the journal of `web`.
#[track_caller]
fn logged_at(run: &Run, mark: &str) -> Timestamp {
    let journal = std::fs::read_to_string(run.dir.join("nodes/web/journal.log")).unwrap();
    let line = journal.lines().find(|line| line.ends_with(mark)).expect(mark);
    line.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn starving_pausing_and_clock_jumps_have_receipts() {
    let bench = Bench::booted();
    // The last line has to reach the host before the run ends.
    let wait =
        "  - host: until grep -q mark-right \"$HARNESS_STATE_DIR\"/runs/*/nodes/web/journal.log; do sleep 0.1; done\n";
    let wait = wait.replace("$HARNESS_STATE_DIR", bench.path().join("state").to_str().unwrap());
    let began = Timestamp::now();
    let run = passes(&bench, &format!("{}{wait}", include_str!("machine.yaml")));

    assert!(Receipt::complete(&run.dir, "starved").figure(Observed, "got ") < 36.0);
    let inner = Receipt::of(&run.dir, "starved more");
    assert_eq!(inner.stages(), [Applied, Observed, Lifted, NotGone], "the outer fault remains");
    assert!(inner.figure(Observed, "got ") < 22.0, "{inner:?}");

    let paused = Receipt::complete(&run.dir, "paused");
    assert!(paused.figure(Observed, "used ") <= 20.0 && paused.figure(Gone, "clock is ") < 3.0, "{paused:?}");

    assert!((Receipt::complete(&run.dir, "ahead").figure(Observed, "jumped by +") - 3600.0).abs() < 3.0);
    let behind = Receipt::complete(&run.dir, "behind");
    assert!((behind.figure(Observed, "jumped by ") + 400.0 * 86_400.0).abs() < 3.0, "{behind:?}");
    assert!((behind.figure(Gone, "clock is ") - 3600.0).abs() < 5.0, "{behind:?}");

    let marks = ["before-pause", "after-pause", "behind", "ahead", "right"]
        .map(|mark| logged_at(&run, &format!("mark-{mark}")));
    assert!(began < marks[0] && marks.is_sorted() && marks[4] < Timestamp::now(), "{marks:?}");
    assert!(marks[1].duration_since(marks[0]).as_secs() >= 6, "{marks:?}");
}

#[test]
fn slow_and_full_disks_have_receipts() {
    let bench = Bench::booted();
    let run = passes(&bench, include_str!("disk.yaml"));
    let slow = Receipt::complete(&run.dir, "slow syncs");
    assert!(slow.figure(Observed, " of ") > 300.0 && slow.figure(Gone, " of ") < 300.0, "{slow:?}");
    let slower = Receipt::of(&run.dir, "slower syncs");
    assert!(slower.figure(Observed, " of ") > 450.0, "{slower:?}");
    let few = Receipt::complete(&run.dir, "few iops");
    assert!(few.figure(Observed, " ms and ") >= 60.0 && few.detail(Observed).contains("and reached"), "{few:?}");

    let full = Receipt::complete(&run.dir, "full");
    assert!(full.detail(Observed).ends_with("had 0 bytes free, and a write failed with ENOSPC"), "{full:?}");
    assert!(full.figure(Gone, "had ") > 1e9, "{full:?}");
    assert_eq!(Receipt::of(&run.dir, "full again").stages(), [Applied, Observed, Lifted, NotGone]);
    let events = std::fs::read_to_string(run.dir.join("events.ndjson")).unwrap();
    assert!(!events.contains("fatal-sign"), "{events}");
}

#[test]
fn a_disk_that_was_filled_on_purpose_is_not_blamed_on_the_host() {
    let bench = Bench::booted();
    let step = "  - {disk: full, on: web, during: [{run: dd if=/dev/zero of=/var/y bs=1M count=1, on: web}]}\n";
    bench.write("one.yaml", &format!("{ONE_MACHINE}{step}"));
    let run = bench.run("./one.yaml", &[]);
    run.assert_exit(1);
    let verdict = &run.json("verdict.json")["verdict"];
    assert_eq!(
        (&verdict["look_alike"]["id"], &verdict["attribution"]),
        (&"DISK-FULL".into(), &"product".into()),
        "{verdict:#}"
    );
}

#[test]
fn a_cluster_comes_back_after_a_pause_and_a_power_cut_of_all_nodes() {
    let bench = Bench::booted();
    let run = passes(&bench, include_str!("power.yaml"));
    Receipt::complete(&run.dir, "paused");
    let cut = Receipt::complete(&run.dir, "power cut");
    assert!(cut.figure(Observed, "2 machines stopped within ") < 500.0, "{cut:?}");
    assert_eq!(cut.detail(Gone).matches(" has boot id ").count(), 2, "{cut:?}");
}

#[test]
fn a_wrong_clock_rules_out_a_warm_start_and_outlasts_switching_off() {
    let bench = Bench::booted();
    let run = passes(&bench, include_str!("clock.yaml"));
    let wrong = Receipt::of(&run.dir, "wrong clock on web");
    assert_eq!(wrong.stages(), [Applied, Observed]);
    assert!((wrong.figure(Observed, " is ") - 30.0 * 86_400.0).abs() < 60.0, "{wrong:?}");
    Receipt::complete(&run.dir, "switched off");
    let events = std::fs::read_to_string(run.dir.join("events.ndjson")).unwrap();
    assert!(events.contains("the machines will boot instead of resuming"), "{events}");
}

#[test]
fn a_share_that_is_never_used_up_fails_its_step() {
    let bench = Bench::booted();
    // An idle guest may be busy for a moment, but not one that is off.
    let steps = "  - {node: off, on: web}\n  - {name: ample, starve: 50%, on: web, during: [{host: sleep 1}]}\n";
    bench.write("one.yaml", &format!("{ONE_MACHINE}{steps}"));
    let run = bench.run("./one.yaml", &[]);
    run.assert_exit(2);
    assert_eq!(Receipt::of(&run.dir, "ample").stages(), [Applied, NotObserved, Lifted, Gone]);
}

/// Starts a run, and returns when its machine has a slow disk, and is stopped for using too much CPU.
fn in_the_middle_of_faults(bench: &Bench) -> Started {
    let steps = "  - {run: 'sha256sum /dev/zero >/dev/null 2>&1 &', on: web}
  - slow: disk
    sync_delay: 30ms
    on: web
    during:
      - {starve: 1%, on: web, during: [{host: sleep 600}]}
";
    bench.write("one.yaml", &format!("{ONE_MACHINE}{steps}"));
    let mut run = bench.start("./one.yaml");
    run.wait_for("the machine to be starved", |event| event["fault"]["detail"] == "limited web to 1% of a CPU");
    let stat = format!("/proc/{}/stat", bench.pids_of("qemu-system-x86_64")[0]);
    while !std::fs::read_to_string(&stat).unwrap().contains(") T ") {
        std::thread::sleep(Duration::from_millis(5));
    }
    run
}

#[test]
fn signals_in_the_middle_of_faults_leave_nothing() {
    let bench = Bench::booted();
    let run = in_the_middle_of_faults(&bench);
    run.signal(Signal::SIGINT);
    assert_eq!(run.finish().0, Some(130));
    bench.assert_clean();

    let starved = in_the_middle_of_faults(&bench);
    assert_kill_leaves_nothing(&bench, starved);

    bench.write("one.yaml", &format!("{ONE_MACHINE}  - {{node: pause, on: web, during: [{{host: sleep 600}}]}}\n"));
    let mut paused = bench.start("./one.yaml");
    paused.wait_for("the pause", |event| event["fault"]["detail"] == "paused web");
    assert_kill_leaves_nothing(&bench, paused);
}

#[track_caller]
fn assert_kill_leaves_nothing(bench: &Bench, run: Started) {
    run.signal(Signal::SIGKILL);
    bench.assert_gone_within(GONE_WITHIN);
    drop(run);
    assert!(bench.harness(&["clean"]).output().unwrap().status.success());
    bench.assert_clean();
}
