//! Power cuts at `any` moment: three recordings, and a boot of each state.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::ONE_MACHINE;
use crate::lab::{Bench, Started, output_of};

/// How a program saves its settings. A power cut can leave the careless one's empty.
pub(crate) const CARELESS: &str = "echo on > settings";
pub(crate) const CAREFUL: &str = "echo on > new && sync new && mv new settings";

/// The steps for a program that creates its settings at its first start, and cannot start if they are empty.
pub(crate) fn steps_of_app(save: &str) -> String {
    format!(
        "  - on: web
    files:
      - path: /etc/app/start
        content: |
          cd /etc/app
          test -e settings || {{ {save}; logger created the settings; }}
          grep on settings || {{ echo failed to parse /etc/app/settings; exit 1; }}
  - {{node: off, on: web, after: any, during: [{{run: sh /etc/app/start, on: web}}]}}
  - {{run: sh /etc/app/start, on: web}}
"
    )
}

/// Searches the states of a scenario, and returns the report's conclusion.
#[track_caller]
pub(crate) fn detect(bench: &Bench, scenario: &str, options: &[&str], code: i32) -> Value {
    bench.write("any.yaml", scenario);
    let output = bench.harness(&["detect", "./any.yaml", "--json"]).args(options).output().unwrap();
    let [report, progress] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert_eq!(output.status.code(), Some(code), "{progress}{report}");
    bench.assert_clean();
    serde_json::from_str::<Value>(&report).unwrap()["conclusion"].take()
}

/// Asserts that the first state that was tried has failed on the settings. Returns that failure.
#[track_caller]
pub(crate) fn assert_caught(conclusion: &Value) -> &Value {
    let failure = &conclusion["recordings"][0]["failures"][0];
    assert_eq!(failure["cause"], "settings is empty since the power cut of step 2", "{conclusion:#}");
    assert_eq!(failure["file"]["path"], "/etc/app/settings");
    failure
}

#[track_caller]
pub(crate) fn assert_no_state_failed(conclusion: &Value) {
    let states = conclusion["tally"]["runs"].as_u64().unwrap();
    let expected = format!("no failures in the {states} states of 3 recordings");
    assert_eq!(conclusion["sentence"], expected, "{conclusion:#}");
    assert!(states >= 2, "{conclusion:#}");
}

/// A step after the cut that any machine passes if it boots.
const BOOTS: &str = "  - {run: 'true', on: web}\n";

fn app(save: &str) -> String {
    [ONE_MACHINE, &steps_of_app(save)].concat()
}

pub(super) const STANDIN: [&str; 2] = ["--k3s", "standin"];

mod essential {
    use super::*;

    #[test]
    fn settings_that_are_not_synced_are_caught_in_the_first_state() {
        let conclusion = detect(&Bench::booted(), &app(CARELESS), &[&STANDIN[..], &["--runs", "1"]].concat(), 1);

        assert_caught(&conclusion);
        let search = &conclusion["recordings"][0];
        assert_eq!(search["tried"], 1);
        assert_eq!(search["left_out"], search["found"].as_u64().unwrap() - 1);
    }

    #[test]
    fn settings_that_are_synced_survive_in_every_state() {
        assert_no_state_failed(&detect(&Bench::booted(), &app(CAREFUL), &STANDIN, 0));
    }
}

#[test]
fn a_state_fails_in_the_same_way_until_its_recording_is_removed() {
    let bench = Bench::booted().with_own_cache();
    let conclusion = detect(&bench, &app(CARELESS), &[&STANDIN[..], &["--parallel", "2"]].concat(), 1);
    let failure = assert_caught(&conclusion);
    assert!(
        conclusion["recordings"][0]["tried"].as_u64().unwrap() > failure["states"].as_array().unwrap().len() as u64
    );
    let command = failure["command"].as_str().unwrap();
    let state = command.split(' ').find_map(|word| word.strip_prefix("HARNESS_STATE=")).unwrap();
    let boot = |state: &str, options: &[&str]| {
        let mut command = bench.harness(&["run", "./any.yaml", "--format", "plain"]);
        bench.finish(command.args(STANDIN).args(options).env("HARNESS_STATE", state))
    };

    for options in [&[][..], &["--keep"]] {
        let run = boot(state, options);
        run.assert_exit(1);
        assert_eq!(run.json("verdict.json")["failure"]["chain"][0], failure["cause"]);
    }
    assert_eq!(output_of(&mut bench.harness(&["exec", "web", "--", "wc -c < /etc/app/settings"])).trim(), "0");
    output_of(&mut bench.harness(&["stop", "--all"]));

    bench.write("any.yaml", &app(CAREFUL));
    let other = boot(state, &[]);
    other.assert_exit(2);
    other.assert_said(&["was made with another version of the scenario"]);

    let is_listed = || output_of(&mut bench.harness(&["image", "list"])).contains("recording of one");
    assert!(is_listed());
    output_of(&mut bench.harness(&["image", "gc", "--unused-days", "0"]));
    assert!(!is_listed());
    bench.write("any.yaml", &app(CARELESS));
    let removed = boot(state, &[]);
    removed.assert_exit(3);
    removed.assert_said(&["is not in the image store"]);
}

#[test]
fn the_last_state_of_a_first_start_forms_a_cluster() {
    let scenario = "name: first
profile: simple
debian_defaults: false
settle_ms: 0
nodes: [{name: server-1, role: server, vcpus: 1, cut_first_start: any}]
";
    let bench = Bench::booted();
    bench.write("any.yaml", scenario);
    let run_with = |state: &str| {
        let run = bench.finish(bench.harness(&["run", "./any.yaml"]).args(STANDIN).env("HARNESS_STATE", state));
        run.assert_exit(0);
        run
    };

    let control = run_with("record");
    assert_eq!(control.json("verdict.json")["conclusive"], false);
    let recording = control.json("recording.json");
    let last = recording["states"].as_array().unwrap().len();

    let verdict = run_with(&format!("{}:{last}", recording["id"].as_str().unwrap())).json("verdict.json");
    assert_eq!(verdict["state"]["number"], last);
    assert_eq!(verdict["conclusive"], true);
    bench.assert_clean();
}

#[test]
fn the_states_do_not_depend_on_when_the_guests_kernel_writes_back() {
    // At this slowdown, the kernel commits and looks for old data every 15 s. No event marks a file's age.
    // The large file is more than the tenth of the memory at which it begins to write back.
    let script = "cd /srv; echo 1 > brief; sleep 3; sync; echo 2 > older; sleep 17; echo 3 > newer; \
        head -c 48M /dev/zero > large";
    let steps = format!("  - {{node: off, on: web, after: any, during: [{{run: '{script}', on: web}}]}}\n{BOOTS}");
    let bench = Bench::booted();
    bench.write("any.yaml", &(ONE_MACHINE.replace("vcpus: 1", "vcpus: 1, memory_mib: 512") + &steps));

    let mut command = bench.harness(&["run", "./any.yaml", "--slowdown", "3"]);
    let run = bench.finish(command.args(STANDIN).env("HARNESS_STATE", "record"));

    run.assert_exit(0);
    let recording = run.json("recording.json");
    let last_state_without = |path: &str| {
        let file = recording["files"].as_array().unwrap().iter().find(|file| file["path"] == path);
        file.unwrap_or_else(|| panic!("no state lacks {path}: {recording:#}"))["states"][1].as_u64().unwrap()
    };
    assert!(last_state_without("/srv/brief") < last_state_without("/srv/older"), "{recording:#}");
    assert!(last_state_without("/srv/older") < last_state_without("/srv/newer"), "{recording:#}");
}

#[test]
fn no_state_is_tried_if_the_scenario_fails_without_a_cut() {
    let bench = Bench::booted();
    bench.write("any.yaml", &app("touch settings"));

    let output = bench.harness(&["detect", "./any.yaml"]).args(STANDIN).output().unwrap();

    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("the scenario fails even without a power cut"), "{said}");
    bench.assert_clean();
}

#[test]
fn an_operation_that_changes_nothing_is_inconclusive() {
    let steps = "  - {node: off, on: web, after: any, during: [{run: echo on >/run/settings, on: web}]}\n";
    let conclusion =
        detect(&Bench::booted(), &[ONE_MACHINE, steps, BOOTS].concat(), &STANDIN, record::exit::UNKNOWN.into());
    assert_eq!(conclusion["sentence"], "inconclusive: the recorded operation changed nothing on the disk");
}

#[test]
fn a_recording_that_cannot_be_made_is_named() {
    let conclusion =
        detect(&Bench::booted(), &app(&format!("grep -q ' / .*,sync' /proc/mounts && exit 1; {CAREFUL}")), &STANDIN, 0);

    let sentence = conclusion["sentence"].as_str().unwrap();
    assert!(sentence.ends_with("of 2 recordings; 1 recording could not be made"), "{conclusion:#}");
    assert!(conclusion["missing_recordings"][0].as_str().unwrap().starts_with("not recorded (program order): "));
}

#[test]
fn a_signal_leaves_no_process_and_no_part_of_a_recording() {
    let steps = "  - {node: off, on: web, after: any, during: [{host: sleep 1000}]}\n";
    let bench = Bench::booted().with_own_cache();
    bench.write("any.yaml", &[ONE_MACHINE, steps, BOOTS].concat());

    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        let mut command = bench.harness(&["run", "./any.yaml", "--format", "json"]);
        command.args(STANDIN).env("HARNESS_STATE", "record");
        let mut started = Started::new(command);
        started.wait_for("the step", |event| event.to_string().contains("the command to finish"));
        started.signal(signal);
        assert_ne!(started.finish().0, Some(0));

        bench.assert_gone_within(Duration::from_secs(2));
        assert!(!output_of(&mut bench.harness(&["image", "list"])).contains("record"));
    }
}
