name: arm64-host
description: an emulated arm64 machine that runs the harness under its own KVM
profile: simple
arch: arm64
image: {disk: disk.wic, kernel: vmlinuz, initrd: initrd.img, cmdline: console=ttyAMA0 quiet mitigations=off}
nodes:
  - {name: host, role: helper, memory_mib: 4096}
steps:
  - run: chgrp kvm /dev/kvm && chmod 0660 /dev/kvm
    on: host
