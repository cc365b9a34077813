//! Disks that fail or hang, and disks that are replaced, saved and restored. `own_images::disks` has those of a user.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use record::fault::FaultStage::{Applied, Gone, Lifted, NotObserved, Observed};

use crate::lab::{Bench, ONE_SERVER, output_of};
use crate::moments::{ONE_MACHINE, run, run_on};
use crate::receipts::Receipt;

/// How soon a run has to end after Ctrl-C.
const ENDS_WITHIN: Duration = Duration::from_secs(10);

#[test]
fn errors_and_hangs_have_receipts() {
    let bench = Bench::booted();
    let run = run_on(&bench, include_str!("errors.yaml"), 0);
    for fault in ["extra writes", "extra all", "root writes"] {
        assert!(Receipt::complete(&run.dir, fault).figure(Observed, "failed ") >= 1.0);
    }
    for fault in ["hang", "short hang"] {
        assert!(Receipt::complete(&run.dir, fault).figure(Observed, "held ") >= 1.0);
    }
    let verdict = run.json("verdict.json");
    assert!(verdict["verdict"]["look_alike"].is_null() && verdict["warnings"].is_null(), "{verdict:#}");
}

#[test]
fn a_hang_of_a_disk_that_is_not_used_fails_its_step() {
    let steps = "  - {node: off, on: web}\n  - {name: idle, disk: hang, on: web, for: 1s}\n";
    let bench = Bench::booted();
    let run = run_on(&bench, &[ONE_MACHINE, steps].concat(), 2);
    assert_eq!(Receipt::of(&run.dir, "idle").stages(), [Applied, NotObserved, Lifted, Gone]);
}

#[test]
fn injected_errors_are_not_blamed_on_the_host_even_if_no_program_can_be_read() {
    let steps = "  - disk: errors
    requests: all
    on: web
    during:
      - {run: echo 3 >/proc/sys/vm/drop_caches, on: web}
      - {run: 'sha256sum /usr/bin/*', on: web}
";
    let bench = Bench::booted();
    let run = run_on(&bench, &[ONE_MACHINE, steps].concat(), 1);
    let report = run.json("verdict.json");
    assert_eq!(report["verdict"]["attribution"], "product", "{report:#}");
    assert!(!report["verdict"]["remedy"].to_string().contains("check the host"), "{report:#}");
    run.assert_said(&["step 1 injected a fault into the disks of web"]);
}

#[test]
fn injected_errors_do_not_explain_a_program_that_the_host_lacks() {
    let steps = "  - disk: errors
    disks: extra-1
    on: web
    during:
      - run: dd if=/dev/zero of=/dev/disk/by-id/virtio-extra-1 bs=4k count=1 oflag=direct
        on: web
        expect: {failure: Input/output error}
  - host: no-such-tool web
";
    let bench = Bench::booted();
    let machine = ONE_MACHINE.replace("vcpus: 1", "vcpus: 1, extra_disks_mib: [16]");
    let run = run_on(&bench, &[&machine, steps].concat(), 3);
    let report = run.json("verdict.json");
    assert!(report["verdict"]["look_alike"].is_null(), "{report:#}");
    assert!(!report["failure"].to_string().contains("injected"), "{report:#}");
}

#[test]
fn an_error_of_the_hosts_disk_is_blamed_on_the_environment_even_beside_injected_ones() {
    let bench = Bench::booted();
    let steps = "  - disk: errors
    disks: extra-1
    on: web
    during: [{run: 'while :; do date >/var/x; sync /var/x; sleep 0.1; done', on: web}]
";
    bench.write("one.yaml", &[&ONE_MACHINE.replace("vcpus: 1", "vcpus: 1, extra_disks_mib: [16]"), steps].concat());
    let mut run = bench.start("./one.yaml");
    run.wait_for("the fault", |event| event["fault"]["detail"] == "writes fail on web (extra-1)");

    // From now on, QEMU cannot write beyond the header of a disk's file.
    let qemu = bench.pids_of("qemu-system-x86_64")[0];
    let owner = std::fs::metadata(format!("/proc/{qemu}")).unwrap();
    let limit = ["--pid", &qemu.to_string(), "--fsize=200000"];
    output_of(Command::new("prlimit").args(limit).uid(owner.uid()).gid(owner.gid()));

    assert_eq!(run.finish().0, Some(3));
    let failure = bench.verdict()["failure"].to_string();
    assert!(failure.contains("on the host: File too large") && !failure.contains("injected"), "{failure}");
}

#[test]
fn a_hung_disk_does_not_delay_ctrl_c() {
    let bench = Bench::booted();
    let steps = "  - {run: dd --version && grep --version, on: web}
  - disk: hang
    on: web
    during:
      - {run: 'dd if=/dev/zero of=/var/x bs=1M count=8 conv=fsync >/dev/null 2>&1 &', on: web}
      - {run: 'grep -qv \"^ *0 *0$\" /sys/block/vda/inflight', on: web, within: 30s}
      - {name: waiting, host: sleep 600}
";
    bench.write("one.yaml", &[ONE_MACHINE, steps].concat());
    let mut run = bench.start("./one.yaml");
    run.wait_for("a request to hang", |event| event.to_string().contains("3: waiting"));
    run.signal(Signal::SIGINT);
    assert!(run.ends_within(ENDS_WITHIN));
    assert_eq!(run.finish().0, Some(130));
    bench.assert_clean();
}

#[test]
fn disks_are_saved_replaced_and_restored_and_the_lab_can_be_frozen() {
    let bench = Bench::booted();
    bench.write("swaps.yaml", include_str!("swaps.yaml"));
    bench.run("./swaps.yaml", &["--keep=frozen"]).assert_exit(0);

    output_of(&mut bench.harness(&["thaw"]));
    let read_from_disk = "sync; echo 3 >/proc/sys/vm/drop_caches; cat /srv/age";
    assert_eq!(output_of(&mut bench.harness(&["exec", "web", "--", read_from_disk])), "later\n");
    output_of(&mut bench.harness(&["stop"]));
    bench.assert_clean();
}

#[test]
fn an_agent_joins_with_a_new_disk_and_its_old_disk_is_then_rejected() {
    let rest = "  - {name: agent-1, role: agent, vcpus: 1}
steps:
  - {node: shutdown, on: agent-1}
  - {node: save-disks, on: agent-1}
  - {node: replace-disks, on: agent-1}
  - {node: on, on: agent-1}
  - run: k3s kubectl get node agent-1
  - delete: node/agent-1
  - {k3s: join, on: agent-1}
  - wait: cluster
  - {node: off, on: agent-1}
  - {node: restore-disks, on: agent-1}
  - {node: on, on: agent-1}
  - {run: journalctl -b -u k3s-agent | grep 'Node password rejected', on: agent-1, within: 1m}
";
    run(&[ONE_SERVER, rest].concat(), 0).assert_said(&["k3s was not seen to be up again on agent-1"]);
}

/// The shipped runbook without its app, which would need real pods on three servers.
#[test]
fn a_server_whose_disk_has_failed_is_replaced_under_its_old_name() {
    let text = include_str!("../../../../scenarios/operations/failed-disk.yaml");
    // The stand-in's kubectl only reads.
    let text = text.replace("kubectl create configmap written", "kubectl get nodes");
    let mut scenario: serde_json::Value = support::text::yaml::parse(&text, "failed-disk.yaml").unwrap();
    let mut steps = scenario["steps"][2]["during"][0]["during"].as_array().unwrap().clone();
    *steps.last_mut().unwrap() = scenario["steps"][3].clone();
    scenario["steps"] = steps.into();
    scenario["nodes"].as_array_mut().unwrap().pop();

    let run = run(&scenario.to_string(), 0);
    run.assert_said(&["booted from new disks, outside the cluster", "server-3 joined", "3 etcd members"]);
}
