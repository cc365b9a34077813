//! Faults of the network and their receipts. The steps under `during` check each effect from inside the guests.

use std::time::Duration;

use nix::sys::signal::Signal;
use record::fault::FaultStage::{Applied, Gone, Lifted, NotGone, NotObserved, Observed};

use crate::lab::{Bench, Run};
use crate::receipts::Receipt;

const SCENARIO: &str = "./network-faults.yaml";

/// A bench with a scenario of three helpers and these steps.
fn bench_with(steps: &str) -> Bench {
    let bench = Bench::booted();
    bench.write(SCENARIO, &format!("{}{steps}", include_str!("head.yaml")));
    bench
}

#[track_caller]
fn run(steps: &str, code: i32) -> (Bench, Run) {
    let bench = bench_with(steps);
    let run = bench.run(SCENARIO, &[]);
    run.assert_exit(code);
    bench.assert_clean();
    (bench, run)
}

#[test]
fn the_relay_drops_and_delays_exactly_the_frames_of_each_fault() {
    let (_bench, run) = run(include_str!("frames.yaml"), 0);
    let dropping = ["both ways", "one way", "one network", "one NIC, inwards", "long frames"];
    for fault in dropping.into_iter().chain(["outer partition", "inner limit"]) {
        let receipt = Receipt::complete(&run.dir, fault);
        assert!((1.0..200.0).contains(&receipt.figure(Observed, "dropped ")), "{fault}: {receipt:#?}");
        assert!(receipt.figure(Gone, "passed ") >= 1.0, "{fault}: {receipt:#?}");
    }
    assert_eq!(Receipt::of(&run.dir, "one way").detail(Applied), "a cut off from b (outgoing frames only)");
    assert_eq!(Receipt::of(&run.dir, "long frames").detail(Observed), "dropped 1 frame");

    let delay = Receipt::complete(&run.dir, "delay");
    assert_eq!([delay.detail(Applied), delay.detail(Lifted)], ["eth1 on a slowed", "eth1 on a restored"]);
    let (least, greatest) = (delay.figure(Observed, " by "), delay.figure(Observed, " ms to "));
    assert!(delay.figure(Observed, "delayed ") >= 10.0 && least >= 200.0 && greatest > least + 20.0, "{delay:#?}");
    assert!(delay.detail(Gone).ends_with("without delay"), "{delay:#?}");
    let loss = Receipt::complete(&run.dir, "loss");
    assert!(loss.figure(Observed, "dropped ") >= 1.0 && loss.detail(Observed).starts_with("delayed 0 "), "{loss:#?}");

    let unnamed = Receipt::of(&run.dir, "slow eth1");
    assert_eq!(unnamed.stages(), [Applied, Applied, Observed, Lifted, NotGone, Observed, Lifted, Gone]);
    assert!(unnamed.detail(NotGone).ends_with("while `slow eth1` lasts"), "{unnamed:#?}");

    let inner = Receipt::of(&run.dir, "inner partition");
    assert_eq!(inner.stages(), [Applied, Observed, Lifted, NotGone]);
    assert!(inner.detail(NotGone).ends_with("while `outer partition` lasts"), "{inner:#?}");
}

#[test]
fn a_carrier_is_down_as_long_as_any_fault_takes_it_away() {
    let (_bench, run) = run(include_str!("carriers.yaml"), 0);
    let standby = Receipt::complete(&run.dir, "standby");
    assert_eq!(
        [Applied, Observed, Lifted, Gone].map(|stage| standby.detail(stage)),
        [
            "eth2 on a unplugged",
            "carrier down on 1 of 1 NIC (eth2 on a)",
            "eth2 on a plugged back in",
            "carrier up on 1 of 1 NIC (eth2 on a)"
        ]
    );
    assert!(Receipt::complete(&run.dir, "flapping").figure(Observed, "changed ") >= 4.0);

    let switch = Receipt::complete(&run.dir, "first switch");
    assert!(switch.detail(Observed).starts_with("carrier down on 3 of 3 NICs"), "{switch:#?}");
    assert!(switch.figure(Lifted, "carrier for ") >= 3.0 && switch.figure(Lifted, "dropped ") >= 1.0, "{switch:#?}");
    assert!(switch.figure(Gone, "passed ") >= 1.0, "{switch:#?}");

    assert_eq!(Receipt::of(&run.dir, "inner cable").stages(), [Applied, Observed, Lifted, NotGone]);
    let second = Receipt::complete(&run.dir, "second switch");
    assert!(second.detail(Gone).starts_with("carrier up on 2 of 2 NICs (eth2 on b, eth2 on c)"), "{second:#?}");
    Receipt::complete(&run.dir, "outer cable");

    Receipt::complete(&run.dir, "while booting");
}

#[test]
fn a_fault_without_effect_fails_the_run_and_is_named() {
    let (_bench, run) = run(include_str!("unused.yaml"), 2);
    let failure = &run.json("verdict.json")["failure"];
    assert_eq!([&failure["step"], &failure["blame"]], ["2 nothing uses storage", "configuration"]);
    assert_eq!(failure["chain"][0], "the fault had no effect: dropped 0 frames");
    assert_eq!(Receipt::of(&run.dir, "nothing uses storage").stages()[..3], [Applied, NotObserved, Lifted]);
    assert_eq!(Receipt::of(&run.dir, "inner").stages(), [Applied, Observed, Lifted, NotGone]);
    assert_eq!(Receipt::of(&run.dir, "nothing goes to b").detail(NotObserved), "dropped 0 frames");
}

#[test]
fn sigkill_in_nested_network_faults_leaves_nothing() {
    let bench = bench_with(include_str!("nested.yaml"));
    let mut run = bench.start(SCENARIO);
    run.wait_for("the innermost step", |event| {
        event["phase-started"]["step"].as_str().is_some_and(|step| step.ends_with(": innermost"))
    });
    assert_eq!(bench.pids_of("vde_switch").len(), 2);
    run.signal(Signal::SIGKILL);
    bench.assert_gone_within(Duration::from_secs(2));
    drop(run);
    let cleaned = bench.harness(&["clean"]).output().unwrap();
    assert!(String::from_utf8_lossy(&cleaned.stdout).contains("removed the folders of lab"), "{cleaned:?}");
    bench.assert_clean();
}

#[test]
fn harness_step_injects_faults_into_a_kept_lab() {
    let bench = bench_with(include_str!("kept.yaml"));
    bench.run(SCENARIO, &["--until-step", "0", "--keep", "--keep-for", "5m"]).assert_exit(0);
    let [slowed, unused, split] = ["1..2", "3", "4"].map(|steps| {
        let output = bench.harness(&["step", SCENARIO, steps, "--format", "plain"]).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    });
    assert!(bench.harness(&["stop"]).status().unwrap().success());
    bench.assert_clean();
    for ((code, printed), expected_code, expected) in
        [(&slowed, 0, "eth1 on a slowed"), (&unused, 2, "the fault had no effect"), (&split, 0, "partition")]
    {
        assert!(*code == Some(expected_code) && printed.contains(expected), "{code:?}: {printed}");
    }
}

/// Steps must use the API of the other two servers, and what k3s logs meanwhile must not end the run.
#[test]
fn three_servers_outlast_a_switch_and_a_partition() {
    let bench = Bench::new();
    bench.write("split.yaml", include_str!("cluster.yaml"));
    let run = bench.run("./split.yaml", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    Receipt::complete(&run.dir, "no switch");
    let partition = Receipt::complete(&run.dir, "no first server");
    assert_eq!(partition.detail(Applied), "server-1 cut off from server-2, server-3");
    assert!(partition.figure(Observed, "dropped ") > 20.0, "{partition:#?}");
}
