//! `node: must-reboot`, `failed_boots` and the watchdog, on the harness's own image. `updates` has a real updater.

use crate::lab::{Bench, Run};
use crate::moments::ONE_MACHINE;

const CONSOLE: &str = "last console output";
const PANIC: &str = "echo c >/proc/sysrq-trigger";
/// This kernel has no driver for the watchdog. Selects its fast clock in the PCI configuration, and starts it.
const HANG: &str = "cd $(dirname $(grep -lx 0x25ab /sys/bus/pci/devices/*/device)); \
    printf '\\4\\0' | dd of=config bs=2 seek=48; printf '\\2' | dd of=config bs=1 seek=104; sleep 1000";

/// Steps after which each of the next boots runs one of these scripts, before it lets the harness in.
fn next_boots(scripts: &[&str]) -> String {
    let numbered = scripts.iter().zip(1..).map(|(script, number)| format!("{number}) {script} ;; "));
    let cases: String = numbered.collect();
    format!(
        "  - on: web
    files:
      - path: /etc/boot-script
        content: |
          echo >>/var/boots; sync
          case $(wc -l </var/boots) in {cases}esac
      - path: /etc/systemd/system/ssh.service.d/boot-script.conf
        content: \"[Service]\\nExecStartPre=/bin/sh /etc/boot-script\\nTimeoutStartSec=0\\n\"
"
    )
}

fn must_reboot(options: &str, script: &str) -> String {
    format!("  - {{node: must-reboot, on: web, during: [{{run: {script}, on: web}}], {options}}}\n")
}

#[track_caller]
fn run(bench: &Bench, steps: &[&str], code: i32) -> Run {
    bench.write("one.yaml", &(ONE_MACHINE.to_owned() + &steps.concat()));
    let run = bench.run("./one.yaml", &[]);
    run.assert_exit(code);
    run
}

#[track_caller]
fn assert_fails(steps: &[&str], mode: Option<&str>, texts: &[&str]) {
    let verdict = run(&Bench::booted(), steps, 1).json("verdict.json");
    let failure = verdict["failure"].to_string();
    for text in texts {
        assert!(failure.contains(text), "{text:?} is not in {verdict:#}");
    }
    assert!(!failure.contains("x1b"), "{failure}");
    assert_eq!(verdict["verdict"]["look_alike"]["id"].as_str(), mode, "{verdict:#}");
}

mod essential {
    use super::*;

    #[test]
    fn a_required_reboot_goes_through_a_panic_and_a_reset_by_the_watchdog() {
        let reboot = must_reboot("failed_boots: 2", "systemctl reboot; sleep 1000");
        let bench = Bench::booted();
        let run = run(&bench, &[&next_boots(&[PANIC, HANG]), &reboot], 0);

        run.assert_said(&[
            "boot 1: kernel panic (sysrq triggered crash); boot 2: reset by the watchdog; boot 3: booted",
        ]);
        assert!(!run.json("verdict.json")["verdict"].to_string().contains("GUEST-PANIC"));
    }
}

#[test]
fn an_emergency_shell_and_a_loop_are_failed_boots_of_any_step_that_boots() {
    let emergency = "echo You are in emergency mode >/dev/console; sleep 15; systemctl reboot -ff";
    let boots = next_boots(&[emergency, "systemctl reboot -ff", "true", PANIC]);
    let steps = "  - {node: reboot, on: web, failed_boots: 2}
  - {node: off, on: web}
  - {node: on, on: web, failed_boots: 1}
";
    run(&Bench::booted(), &[&boots, steps], 0).assert_said(&[
        "boot 1: systemd stopped in emergency or rescue mode; boot 2: rebooted before it was up; boot 3: booted",
        "boot 1: kernel panic (sysrq triggered crash); boot 2: booted",
    ]);
}

#[test]
fn a_node_that_does_not_reboot_fails_the_step() {
    assert_fails(&[&must_reboot("within: 1s", "'true'")], None, &["the machine did not reboot"]);
}

#[test]
fn one_failed_boot_too_many_fails_the_step() {
    let steps = [&next_boots(&[HANG, PANIC]), &must_reboot("failed_boots: 1", "systemctl reboot")];
    let texts = ["Kernel panic - not syncing: sysrq", "boot 1: reset by the watchdog", "raise `failed_boots`", CONSOLE];
    assert_fails(&steps.map(String::as_str), Some("GUEST-PANIC"), &texts);
}

#[test]
fn a_failed_boot_that_nothing_resets_fails_at_the_deadline() {
    let stall = "echo You are in emergency mode >/dev/console; sleep 1000";
    let steps = [&next_boots(&[stall]), &must_reboot("failed_boots: 1, within: 20s", "systemctl reboot")];
    assert_fails(
        &steps.map(String::as_str),
        Some("BOOT-STALLED"),
        &["boot 1 failed, and nothing reset the machine", CONSOLE],
    );
}

#[test]
fn an_unexpected_reset_is_reported_once() {
    for (script, report) in [(HANG, "WATCHDOG: the guest hung"), ("systemctl reboot -ff", "RESET: the guest reset")] {
        let bench = Bench::booted();
        let run = run(&bench, &[&format!("  - on: web\n    run: |\n      {script}\n")], 1);
        let messages = run
            .events()
            .into_iter()
            .filter_map(|event| event["event"]["machine-event"]["message"].as_str().map(str::to_owned));
        let resets: Vec<String> = messages.filter(|message| message.contains("reset")).collect();
        assert!(matches!(&resets[..], [only] if only.starts_with(report)), "{resets:?}");
    }
}
