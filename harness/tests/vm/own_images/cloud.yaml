name: cloud
description: cloud-init, GRUB and BIOS; the harness installs k3s although /usr is read-only
profile: vlans
k3s: standin
image: {disk: cloud.qcow2}
settle_ms: 2000
nodes:
  - {name: server-1, role: server, vcpus: 1, memory_mib: 1024, disk_mib: 4096, extra_disks_mib: [64]}
steps:
  - node: reboot
    on: server-1
  - wait: cluster
  - name: BIOS, a read-only /usr, a root file system that has grown, and an empty disk
    run: |
      test ! -e /sys/firmware/efi
      test ! -w /usr/bin
      test "$(df --output=size -m / | tail -n 1)" -gt 3500
      test "$(blockdev --getsize64 /dev/disk/by-id/virtio-extra-1)" = $((64 << 20))
