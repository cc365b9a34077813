//! Nothing survives the harness: not after SIGKILL, and not after its switch was killed. Ctrl-C is in `ended.rs`.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::lab::Bench;

/// The time in which all processes have to be gone after a SIGKILL of the harness.
const GONE_WITHIN: Duration = Duration::from_secs(2);

/// The program of the step starts another one in a session of its own. Both name the bench's folder, so that they are found.
const WITH_A_PROGRAM: &str = r#"
settle_ms: 2000
steps:
  - host: setsid tail -f "$PWD/one.yaml" & exec tail -f "$PWD/one.yaml"
"#;

#[test]
fn a_switch_killed_from_outside_ends_the_wait_and_is_named() {
    let bench = Bench::new();
    let mut run = bench.start("smoke");
    run.wait_for_phase("boot");
    bench.kill_one("vde_switch");
    let (code, _) = run.finish();
    assert_eq!(code, Some(3));
    bench.assert_clean();
    let verdict = std::fs::read_to_string(bench.newest_run().join("verdict.json")).unwrap();
    assert!(verdict.contains("vde_switch killed by signal 9"), "{verdict}");
    let vde = std::fs::read_to_string(bench.newest_run().join("vde.log")).unwrap();
    assert!(vde.contains("vde_switch killed by signal 9"), "{vde}");
}

mod essential {
    use super::*;

    #[test]
    fn sigkill_at_six_points_leaves_no_process() {
        for phase in ["network", "boot", "sanitize", "primary", "settle", "steps"] {
            let bench = Bench::for_phase(phase);
            let mut run = bench.start_one_server(WITH_A_PROGRAM);
            run.wait_for_phase(phase);
            while phase == "steps" && bench.pids_of("tail").len() < 2 {
                assert!(run.child.try_wait().unwrap().is_none(), "the run has ended before its program was started");
                std::thread::sleep(Duration::from_millis(50));
            }
            run.signal(Signal::SIGKILL);
            bench.assert_gone_within(GONE_WITHIN);
            drop(run);
            let cleaned = bench.harness(&["clean"]).output().unwrap();
            assert!(
                String::from_utf8_lossy(&cleaned.stdout).contains("removed the folders of lab"),
                "{phase}: {cleaned:?}"
            );
            bench.assert_clean();
            assert!(bench.newest_run().join("run.json").exists(), "{phase}: the records are unreadable");
        }
    }
}
