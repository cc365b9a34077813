//! Partitioned disks that boot through their own boot loader, and name their partitions as on real hardware.

use super::*;
use crate::receipts::Receipt;

/// This lasts longer than the 30 s after which Linux gives up on a request.
const HANG: &str = "
  - {name: hang, disk: hang, on: server-1, during: [{run: '{ touch /var/lib/x && sync; } >/dev/null 2>&1 &'}, {host: sleep 70}]}";

/// A cluster on this disk, with every fault that the bus takes, a power cut and a check of the root's device.
fn scenario(disk: &str, bus: &str, root: &str) -> String {
    let hang = if bus == "scsi" { HANG } else { "" };
    let steps = format!(
        "steps:
  - {{name: slow, slow: disk, on: server-1, sync_delay: 200ms, iops: 500, during: [{{run: 'touch /var/lib/written && sync'}}]}}{hang}
  - {{node: off, on: server-1}}
  - {{node: save-disks, on: server-1}}
  - {{node: restore-disks, on: server-1}}
  - {{node: on, on: server-1}}
  - wait: cluster
  - run: test -e /var/lib/written && grep '^{root} /boot ' /proc/mounts
  - {{name: errors, disk: errors, on: server-1, during: [{{run: 'echo >/var/y && sync /var/y', expect: {{failure: ''}}}}]}}"
    );
    one_server(&format!("disk: {disk}, bus: {bus}"), &steps).replace("network: image", "network: harness")
}

#[track_caller]
fn assert_has_receipts(run: &Run, bus: &str) {
    for fault in ["slow", "errors"].into_iter().chain((bus == "scsi").then_some("hang")) {
        Receipt::complete(&run.dir, fault);
    }
}

fn assert_freezes_and_takes_faults(bus: &str) {
    let (disks, scenario) = (Disks::new(&["sda.wic"]), scenario("sda.wic", bus, "/dev/sda1"));
    disks.run(&scenario, &["--warm=booted", "--until-step", "0"], 0);
    let run = disks.run(&scenario, &["--warm=booted"], 0);
    run.assert_said(&["clock corrected"]);
    assert_has_receipts(&run, bus);
}

#[test]
fn sata() {
    assert_freezes_and_takes_faults("sata");
}

#[test]
fn scsi() {
    assert_freezes_and_takes_faults("scsi");
}

#[test]
fn nvme_takes_faults_and_is_not_frozen() {
    let (disks, scenario) = (Disks::new(&["nvme.wic"]), scenario("nvme.wic", "nvme", "/dev/nvme0n1p1"));
    let why = "QEMU cannot save the state of the NVMe disk of server-1";
    disks.run(&scenario, &["--keep=frozen"], 2).assert_said(&[why]);
    let run = disks.run(&scenario, &["--warm"], 0);
    run.assert_said(&[why]);
    assert_has_receipts(&run, "nvme");
}
