id: EMULATOR-HANG
kind: look-alike
name: an emulated CPU hung on code that the kernel had patched
summary: >-
  Linux sets a breakpoint while it patches its own code. If QEMU emulates several vCPUs, it can keep its translation of that
  breakpoint, and the guest then traps on it for ever.
# To reproduce it, toggle /proc/sys/kernel/sched_schedstats in a loop. QEMU 7.2 gives this trace; 11.1 hangs without one.
class: timing
attribution: environment
worst_effect: machine-fails
signs:
  - name: in-breakpoint-handler
    meaning: neutral
    says: a CPU was handling a breakpoint in the kernel
    anchors: ["exc_int3+"]
    pattern: '\basm_exc_int3\+0x'
    unless: '\? asm_exc_int3'
    examples: ['asm_exc_int3+0x35/0x40']
    not_examples: ['? asm_exc_int3+0x35/0x40']
  - name: trace-on-qemu
    meaning: neutral
    says: the stack trace comes from a QEMU guest
    anchors: ["Hardware name: QEMU"]
    pattern: 'Hardware name: QEMU'
    examples: ['Hardware name: QEMU Standard PC (Q35 + ICH9, 2009), BIOS 1.16.2-debian-1.16.2-1 04/01/2014']
  - name: guest-under-kvm
    meaning: neutral
    says: the guest runs under KVM
    anchors: ["Hypervisor detected: KVM"]
    pattern: 'Hypervisor detected: KVM'
    examples: ['Hypervisor detected: KVM']
rules:
  - name: stuck on a breakpoint
    all: [[soft-lockup, rcu-stall], [trace-on-qemu], [in-breakpoint-handler]]
    within_s: 10
    none:
      - {sign: guest-under-kvm}
    confidence: medium
    because: a stuck CPU of a QEMU guest was in the kernel's breakpoint handler
explains: [NOT-READY-YET, VM-NO-ANSWER]
looks_like: [FM-5]
check: "the guest is emulated and has several vCPUs; then use KVM instead, or `vcpus: 1`"
remedy:
  - use KVM instead of emulation
  - "without KVM, give the guest one vCPU (`vcpus: 1`)"
  - "run it again: the hang is rare"
