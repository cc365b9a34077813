id: CPU-TOO-OLD
kind: look-alike
name: the CPU is too old for the program
summary: >-
  A program was built for a newer CPU than the one it runs on: x86-64-v2 or later, AVX, or a newer ARM core. In a VM, the
  usual cause is the virtual CPU model (kvm64, qemu64), not the host.
class: artifact
attribution: configuration
worst_effect: machine-fails
signs:
  - name: cpu-level-missing
    meaning: fatal
    says: the program requires a newer CPU
    anchors: ["oes not support x86-64-v", "with v2 microarchitecture", "with v3 microarchitecture", "with v4 microarchitecture", "ISA level is lower than required", "Fatal glibc error", "CPU with AVX support"]
    pattern: 'does not support x86-64-v[234]|can only be run on \S+ processors with v[234] microarchitecture|ISA level is lower than required|Fatal glibc error: .*(lacks|requires|does not support)|requires a CPU with AVX support'
    unless: 'grep|echo '
    examples:
      - 'Fatal glibc error: CPU does not support x86-64-v2'
      - 'This program can only be run on AMD64 processors with v3 microarchitecture support.'
      - '/bin/sh: error while loading shared libraries: libc.so.6: CPU ISA level is lower than required'
  - name: illegal-instruction
    meaning: fatal_unless_recovered
    says: a program executed an instruction that this CPU does not support
    anchors: ["status=4/ILL", "llegal instruction", "SIGILL", "code 132", "status 132", "trap invalid opcode"]
    pattern: 'code=(dumped|killed), status=4/ILL|[Ii]llegal instruction|SIGILL: illegal|[Ee]xit(ed)? (with )?(code|status) 132\b|traps: .*trap invalid opcode'
    unless: 'grep|echo '
    examples:
      - 'k3s.service: Main process exited, code=dumped, status=4/ILL'
      - '/usr/local/bin/install.sh: line 12:  2211 Illegal instruction     (core dumped) k3s --version'
      - 'traps: k3s-server[532] trap invalid opcode ip:1b2f4c1 sp:7ffd0 error:0 in k3s[400000+34e5000]'
rules:
  - name: requires a newer CPU
    all: [[cpu-level-missing]]
    unless_recovered_by: [vm-test-passed]
    confidence: high
    because: the program reports which CPU it requires
  - name: unknown instruction
    shows: symptom
    possibilities: [CPU-TOO-OLD, DISK-FAILING]
    all: [[illegal-instruction]]
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: the CPU rejected an instruction; a corrupt file on a failing disk can look the same
explains: [NOT-READY-YET, IMAGE-PULL, VM-NO-ANSWER]
looks_like: [FM-7]
check: "the program runs with a newer CPU, such as the host's own in a VM (`-cpu host`)"
remedy:
  - "pass the host's CPU to the VM: QEMU `-cpu host` (or `-cpu max` without KVM), libvirt `<cpu mode='host-passthrough'/>`, Proxmox type host; kvm64 and qemu64 do not support x86-64-v2"
  - "check what the CPU supports: `/lib64/ld-linux-x86-64.so.2 --help | grep supported`; if it is too old, use an image built for it (RHEL 9 requires v2, RHEL 10 requires v3)"
prevention:
  - guests get the host's CPU under KVM, and QEMU's most capable model (max) under emulation
  - the ELF architecture of every guest binary is checked before it is added to an image
references:
  - https://developers.redhat.com/blog/2021/01/05/building-red-hat-enterprise-linux-9-for-the-x86-64-v2-microarchitecture-level
