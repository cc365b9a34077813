name: kvm-host
description: an emulated machine that runs the harness under its own KVM
profile: simple
image: kvm-host
# With two vCPUs, virtual GIF and virtual VMLOAD/VMSAVE, this machine's kernel crashes.
nodes:
  - {name: host, role: helper, vcpus: 1, memory_mib: 4096}
steps:
  - name: load KVM and unpack the programs
    run: |
      modprobe kvm_amd vgif=0 vls=0
      chgrp kvm /dev/kvm && chmod 0660 /dev/kvm
      cat /opt/kit.* | tar -x --zstd -C /opt
    on: host
