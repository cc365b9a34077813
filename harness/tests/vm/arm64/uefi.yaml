name: arm64-disk
description: an arm64 disk with systemd-boot
profile: vlans
arch: arm64
image: {disk: disk.wic}
settle_ms: 2000
nodes:
  - {name: server-1, role: server, memory_mib: 1024}
steps:
  - node: reboot
    on: server-1
  - wait: cluster
  - name: systemd-boot has started the kernel
    run: cat /proc/cmdline
    expect: {output: from=systemd-boot}
