name: disk-faults
description: faults of a disk, each also checked from inside
profile: simple
debian_defaults: false
nodes:
  - {name: web, role: helper, vcpus: 1}
steps:
  - files:
      - path: /run/takes-at-least
        mode: "0755"
        content: |
          #!/bin/bash -e
          began=${EPOCHREALTIME/./}
          "${@:2}"
          took=$(((${EPOCHREALTIME/./} - began) / 1000))
          echo "took $took ms"
          test "$took" -ge "$1"
    on: web
  - name: slow syncs
    slow: disk
    sync_delay: 600ms
    on: web
    during:
      - name: slower syncs
        slow: disk
        sync_delay: 300ms
        on: web
        during:
          - {run: bash -e /run/takes-at-least 900 dd if=/dev/zero of=/var/x bs=4k count=1 conv=fsync, on: web}
      - {run: bash -e /run/takes-at-least 600 dd if=/dev/zero of=/var/x bs=4k count=1 conv=fsync, on: web}
  - name: few iops
    slow: disk
    iops: 20
    on: web
    during:
      - run: bash -e /run/takes-at-least 2500 dd if=/dev/disk/by-id/virtio-root of=/dev/null bs=4k count=60 iflag=direct
        on: web

  - name: full
    disk: full
    on: web
    during:
      - name: full again
        disk: full
        path: /var
        on: web
        during:
          - {run: 'logger "level=fatal msg=write /var/x: no space left on device"', on: web}
      - run: dd if=/dev/zero of=/var/y bs=1M count=1 conv=fsync
        on: web
        expect: {failure: No space left on device}
  - {run: dd if=/dev/zero of=/var/y bs=1M count=8 conv=fsync, on: web}
