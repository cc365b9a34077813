//! Faults and changes of a user's own disk. The harness reaches the machine through a disk of its own.

use super::*;
use crate::receipts::Receipt;

#[test]
fn a_failed_disk_is_replaced_and_an_old_copy_is_restored() {
    let rest = format!(
        "  - {{name: server-2, role: server, {SMALL}, image: {{disk: n3x-2.wic.zst}}}}
  - {{name: server-3, role: server, {SMALL}, network: harness}}
steps:
  - {{run: echo old >/var/age, on: server-2}}
  - {{node: shutdown, on: server-2}}
  - {{node: save-disks, on: server-2}}
  - {{node: restore-disks, on: server-2}}
  - {{node: on, on: server-2}}
  - wait: cluster
  - name: errors
    disk: errors
    on: server-2
    during:
      - {{run: 'echo new >/var/other && sync /var/other', on: server-2, expect: {{failure: ''}}}}
      - {{run: grep old /var/age && touch /run/harness/disk/written, on: server-2}}
  - {{node: off, on: server-2}}
  - {{node: replace-disks, on: server-2}}
  - {{node: on, on: server-2}}
  - {{run: 'test ! -e /var/age && test ! -e /var/lib/rancher/k3s/server/token', on: server-2}}
  - delete: node/server-2
  - {{k3s: join, on: server-2}}
  - wait: cluster"
    );
    let disks = Disks::new(&["n3x-1.wic", "n3x-2.wic.zst"]);
    let run = disks.run(&one_server("disk: n3x-1.wic", &rest), &[], 0);
    Receipt::complete(&run.dir, "errors");
    run.assert_said(&["booted from restored disks", "booted from new disks", "3 etcd members"]);
}
