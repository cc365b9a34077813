id: KVM-BROKEN
kind: look-alike
name: KVM gave up on a guest
summary: >-
  The machine has KVM, and KVM could not keep running a guest: the processor, or the hypervisor around this machine, refused the guest's
  state. The guest is not the cause.
class: resource
attribution: environment
signs:
  - name: kvm-entry-failed
    meaning: fatal_unless_recovered
    says: the processor refused to run the guest
    anchors: ["KVM: entry failed", "KVM internal error", "kvm run failed", "kvm_run failed", "KVM_RUN failed", "VM-Entry failed"]
    pattern: 'KVM: entry failed, hardware error|KVM internal error\. Suberror|[Kk]vm[ _]run failed|KVM_RUN failed|VM-Entry failed'
    unless: 'grep|echo '
    examples:
      - 'KVM: entry failed, hardware error 0x80000021'
      - 'KVM internal error. Suberror: 1'
      - 'error: kvm run failed Bad address'
    not_examples:
      - 'expect "KVM: entry failed" to be reported'
rules:
  - name: refused
    all: [[kvm-entry-failed]]
    unless_recovered_by: [vm-answered, vm-test-passed]
    confidence: high
    because: QEMU prints this only where the kernel could not enter the guest
explains: [QEMU-FAILED, VM-NO-ANSWER, NOT-READY-YET, RUNNER-LOST, FM-1]
looks_like: [NO-KVM]
remedy:
  - "run it on another host: where this one is a VM itself, its nested virtualisation is at fault, and often only intermittently"
  - "the kernel's log of the machine that runs QEMU, and of its host, says more (`dmesg | grep -i kvm`); a newer kernel there, or a plainer `-cpu` than host, fixes most of these"
  - "`-accel tcg` runs without KVM, ten times slower"
prevention:
  - "KVM is tried with a small guest before a run; a KVM that fails later ends the run at once and is blamed on the environment"
references:
  - https://docs.kernel.org/virt/kvm/x86/running-nested-guests.html
