id: QEMU-FAILED
kind: look-alike
name: QEMU failed to run the VM
summary: QEMU exited unexpectedly, or could not use its arguments or files.
class: configuration
attribution: environment
worst_effect: machine-fails
deliberate_cause: never
signs:
  - name: qemu-refused
    meaning: fatal
    says: QEMU refused to run
    anchors: ["qemu-system-", "qemu-kvm: ", "Could not access KVM", "exceeds the maximum cpus supported", "exceeds max CPUs supported"]
    pattern: 'qemu-(system-\S+|kvm): (.*: )?([Cc]ould not|[Ff]ailed to|[Cc]annot|error: failed|invalid accelerator|unable to|CPU model .* requires KVM|.*not supported by this QEMU|.*[Cc]onnection refused)|Could not access KVM kernel module|Number of SMP (cpus|CPUs) requested \([0-9]+\) exceeds (the maximum cpus|max CPUs) supported by'
    unless: 'warning:'
    examples:
      - 'qemu-system-x86_64: failed to initialize kvm: Permission denied'
      - 'Could not access KVM kernel module: No such file or directory'
      - 'qemu-kvm: -drive file=root.qcow2: Could not open backing file'
      - 'qemu-system-x86_64: error: failed to set MSR 0x10a to 0x0'
      - 'Number of SMP cpus requested (1728) exceeds the maximum cpus supported by KVM (1024)'
    not_examples:
      - 'qemu-system-x86_64: terminating on signal 15 from pid 4711'
      - 'qemu-system-x86_64: warning: failed to register local NMI handler'
  - name: qemu-fell-back
    meaning: neutral
    says: QEMU fell back to another accelerator
    anchors: ["ack to tcg", "ack to TCG"]
    pattern: '[Ff]alling back to (tcg|TCG)|Back to tcg accelerator'
    examples: ['qemu-system-x86_64: falling back to tcg', 'Back to tcg accelerator.']
  - name: qemu-crashed
    meaning: fatal
    says: QEMU crashed
    effect: machine-fails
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
    because: QEMU reported the error on stderr
  - name: crashed
    all: [[qemu-crashed]]
    confidence: high
    because: these signals come from a fault in the program itself, not from another process
explains: [NOT-READY-YET, FM-4, VM-NO-ANSWER, RUNNER-LOST]
remedy:
  - "read QEMU's message; if it mentions KVM, check `ls -l /dev/kvm` and `kvm-ok`"
  - &emulate "if KVM cannot be had, use `-accel tcg`, about ten times slower"
  - "a QEMU crash is unrelated to the code under test: retry (`harness run --reruns 1` does so automatically), and upgrade QEMU if it crashes often"
remedy_if:
  - sign: qemu-crashed
    remedy:
      - "a QEMU crash is unrelated to the code under test and seldom recurs: retry (`harness run --reruns 1` does so automatically), and upgrade QEMU if it crashes often"
  - sign: qemu-refused
    pattern: '[Ff]ailed to get .* lock'
    remedy:
      - "another process has the disk image open: stop it (`fuser -v IMAGE`), or give each VM its own overlay"
  - sign: qemu-refused
    pattern: 'host forwarding rule'
    remedy:
      - "the host port in the forwarding rule is taken: find its owner with `ss -ltnp`, or choose another"
  - sign: qemu-refused
    pattern: 'initialize (kvm|KVM)|KVM kernel|accelerator|requires KVM|MSR'
    remedy:
      - "check `ls -l /dev/kvm` and `kvm-ok`"
      - *emulate
  - sign: qemu-refused
    pattern: '[Cc]ould not open \W?(?P<path>[\w.-]*/[\w./-]+)'
    remedy:
      - "check that {path} exists, and that QEMU's user may open it"
  - sign: qemu-refused
    remedy:
      - "correct the argument or file that QEMU's message names; the same command will fail the same way"
remedy_in_run:
  - "`harness doctor` shows whether KVM is usable; `--accel tcg` runs without it"
  - "if QEMU crashed, the run is inconclusive: use `--reruns 1` to retry such runs, or try a newer QEMU"
