//! Partitioned disks that boot through their own boot loader, and name their partitions as on real hardware.

use super::*;
use crate::receipts::Receipt;

/// A cluster on this disk, with both kinds of slow disk, a power cut and a check of the root's device.
fn scenario(disk: &str, bus: &str, root: &str) -> String {
    let steps = format!(
        "steps:
  - {{name: slow, slow: disk, on: server-1, sync_delay: 200ms, iops: 500, during: [{{run: 'touch /var/lib/written && sync'}}]}}
  - {{node: off, on: server-1}}
  - {{node: on, on: server-1}}
  - wait: cluster
  - run: test -e /var/lib/written && grep '^{root} /boot ' /proc/mounts"
    );
    one_server(&format!("disk: {disk}, bus: {bus}"), &steps).replace("network: image", "network: harness")
}

fn assert_freezes_and_takes_faults(bus: &str) {
    let (disks, scenario) = (Disks::new(&["sda.wic"]), scenario("sda.wic", bus, "/dev/sda1"));
    disks.run(&scenario, &["--warm=booted", "--until-step", "0"], 0);
    let run = disks.run(&scenario, &["--warm=booted"], 0);
    run.assert_said(&["clock corrected"]);
    Receipt::complete(&run.dir, "slow");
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
    Receipt::complete(&run.dir, "slow");
}
