name: disk-swaps
description: disks that are saved, restored and replaced
profile: simple
debian_defaults: false
nodes:
  - {name: web, role: helper, vcpus: 1, extra_disks_mib: [16]}
steps:
  - {run: 'echo old | tee /srv/age >/dev/disk/by-id/virtio-extra-1', on: web}
  - {node: shutdown, on: web}
  - {node: save-disks, on: web}
  - {node: replace-disks, disks: extra-1, on: web}
  - {node: on, on: web}
  - {run: 'grep old /srv/age && cmp -n 4 /dev/zero /dev/disk/by-id/virtio-extra-1', on: web}
  - {node: off, on: web}
  - {node: replace-disks, on: web}
  - {node: on, on: web}
  - {run: 'test ! -e /srv/age && echo new >/srv/age && sync && hostname', on: web, expect: {output: web}}
  - {node: off, on: web}
  - {node: restore-disks, on: web}
  - {node: on, on: web}
  - {run: 'grep old /srv/age && head -c 4 /dev/disk/by-id/virtio-extra-1 | grep old', on: web}
  - {run: 'echo later >/srv/age', on: web}
