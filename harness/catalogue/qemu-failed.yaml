id: QEMU-FAILED
kind: look-alike
name: QEMU did not run the VM
summary: QEMU exited unexpectedly or could not use what it was given.
class: configuration
attribution: environment
deliberate_cause: never
signs:
  - name: qemu-refused
    meaning: fatal
    says: QEMU refused to run
    anchors: ["qemu-system-", "Could not access KVM", "exceeds the maximum cpus supported", "exceeds max CPUs supported"]
    pattern: 'qemu-system-\S+: (.*: )?([Cc]ould not|[Ff]ailed to|[Cc]annot|error: failed|invalid accelerator|unable to|CPU model .* requires KVM|.*not supported by this QEMU|.*[Cc]onnection refused)|Could not access KVM kernel module|Number of SMP (cpus|CPUs) requested \([0-9]+\) exceeds (the maximum cpus|max CPUs) supported by'
    unless: 'warning:'
    examples:
      - 'qemu-system-x86_64: failed to initialize kvm: Permission denied'
      - 'Could not access KVM kernel module: No such file or directory'
      - 'qemu-system-x86_64: error: failed to set MSR 0x10a to 0x0'
      - 'Number of SMP cpus requested (1728) exceeds the maximum cpus supported by KVM (1024)'
    not_examples:
      - 'qemu-system-x86_64: terminating on signal 15 from pid 4711'
      - 'qemu-system-x86_64: warning: failed to register local NMI handler'
  - name: qemu-fell-back
    meaning: neutral
    says: QEMU fell back to another accelerator
    anchors: ["alling back to "]
    pattern: '[Ff]alling back to (tcg|TCG)'
    examples: ['qemu-system-x86_64: falling back to tcg']
  - name: qemu-crashed
    meaning: fatal
    says: QEMU crashed
    anchors: ["QEMU killed by signal "]
    pattern: 'QEMU killed by signal (4|6|7|8|11)\b'
    examples:
      - 'QEMU killed by signal 11'
      - 'server-1: QEMU killed by signal 6'
    not_examples:
      - 'QEMU killed by signal 9'
      - 'QEMU killed by signal 15'
rules:
  - name: refused
    all: [[qemu-refused]]
    none: [{sign: qemu-fell-back, when: any, within_s: 10}]
    ends_wait: at-once
    confidence: high
    because: QEMU says so on its stderr
  - name: crashed
    all: [[qemu-crashed]]
    confidence: high
    because: these signals come from an error in the program itself, not from another process
explains: [NOT-READY-YET, FM-4]
remedy:
  - "read QEMU's line; where it is about KVM, see `ls -l /dev/kvm` and `kvm-ok`, and `-accel tcg` runs without it, ten times slower"
  - "a QEMU that has crashed says nothing about what was tested: run it again, as `harness run --reruns 1` does by itself; where it crashes often, use a newer QEMU"
remedy_in_run:
  - "`harness doctor` tells whether KVM is usable, and `--accel tcg` does without it"
  - "where QEMU has crashed, the run says nothing of what was tested: `--reruns 1` makes such a run again, and a newer QEMU may not crash"
