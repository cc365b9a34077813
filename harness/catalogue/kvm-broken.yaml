id: KVM-BROKEN
kind: look-alike
name: KVM failed to run a guest
summary: >-
  KVM is available but could not keep a guest running: the processor, or the hypervisor hosting this machine, rejected the
  guest's state. The guest is not the cause.
class: resource
attribution: environment
worst_effect: machine-fails
signs:
  - name: kvm-entry-failed
    meaning: fatal_unless_recovered
    says: the processor refused to run the guest
    effect: machine-fails
    anchors: ["KVM: entry failed", "KVM internal error", "kvm run failed", "kvm_run failed", "KVM_RUN failed", "VM-Entry failed"]
    pattern: 'KVM: entry failed, hardware error|KVM internal error\. Suberror|[Kk]vm[ _]run failed|KVM_RUN failed|VM-Entry failed'
    unless: 'grep|echo '
    examples:
      - 'KVM: entry failed, hardware error 0x80000021'
      - 'KVM internal error. Suberror: 1'
      - 'error: kvm run failed Bad address'
    not_examples:
      - 'expect "KVM: entry failed" to be reported'
  - name: kvm-stopped-guest
    meaning: fatal_unless_recovered
    says: QEMU stopped the guest after a KVM error
    effect: machine-fails
    anchors: ["run state internal-error"]
    pattern: 'QEMU stopped the guest after a KVM error \(run state internal-error\)'
    examples:
      - 'server-1: QEMU stopped the guest after a KVM error (run state internal-error)'
    not_examples:
      - 'server-1: QEMU stopped the guest (run state watchdog)'
rules:
  - name: refused
    all: [[kvm-entry-failed, kvm-stopped-guest]]
    unless_recovered_by: [vm-answered, vm-test-passed]
    confidence: high
    because: QEMU reports this only when the kernel fails to run the guest
explains: [QEMU-FAILED, VM-NO-ANSWER, NOT-READY-YET, RUNNER-LOST, FM-1]
looks_like: [NO-KVM]
remedy:
  - "try another host; if this one is itself a VM, its nested virtualisation is at fault, often intermittently"
  - "check the kernel log of the machine that runs QEMU, and of its host (`dmesg | grep -i kvm`); a newer kernel, or a simpler `-cpu` model than host, fixes most cases"
  - "use `-accel tcg` to run without KVM, about ten times slower"
prevention:
  - "KVM is tested with a small guest before a run; if it fails later, the run ends immediately and the environment is blamed"
references:
  - https://docs.kernel.org/virt/kvm/x86/running-nested-guests.html
