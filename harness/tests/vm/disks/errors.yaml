name: disk-errors
description: disks that fail and hang, each also checked from inside
profile: simple
debian_defaults: false
nodes:
  - {name: web, role: helper, vcpus: 1, extra_disks_mib: [16]}
steps:
  - files:
      - path: /run/disk
        content: |
          reads() { dd if=/dev/disk/by-id/virtio-$1 of=/dev/null bs=4k count=1 iflag=direct; }
          writes_extra() { dd if=/dev/zero of=/dev/disk/by-id/virtio-extra-1 bs=4k count=1 oflag=direct; }
          writes_root() { dd if=/dev/zero of=/var/x bs=4k count=1 conv=fsync; }
    on: web
  # A program that is not in the page cache cannot start while the root disk hangs.
  - {run: 'dd --version && touch --version && seq 1', on: web}
  - name: extra writes
    disk: errors
    disks: extra-1
    on: web
    during:
      - {run: . /run/disk; reads extra-1; writes_root, on: web}
      - {run: . /run/disk; writes_extra, on: web, expect: {failure: Input/output error}}
  - name: extra all
    disk: errors
    requests: all
    disks: extra-1
    on: web
    during:
      - {run: . /run/disk; reads extra-1, on: web, expect: {failure: Input/output error}}
  - name: hang
    disk: hang
    on: web
    during:
      - {run: '. /run/disk; { writes_extra && touch /run/written; } >/dev/null 2>&1 &', on: web}
      - {run: test ! -e /run/written, hold: 1s, on: web}
  - {run: test -e /run/written, within: 10s, on: web}
  - name: short hang
    disk: hang
    after: 0s
    for: 1s
    on: web
    during:
      - {run: '. /run/disk; for i in $(seq 100); do writes_root; done', on: web}
  - name: root writes
    disk: errors
    on: web
    during:
      - {run: . /run/disk; writes_root, on: web, expect: {failure: ""}}
      - {run: mktemp -p /var, on: web, expect: {failure: Read-only file system}, within: 30s}
  - {run: mktemp -p /var, on: web, expect: {failure: Read-only file system}}
  - {node: off, on: web, for: 1s}
  - {run: touch /var/y && sync, on: web}
