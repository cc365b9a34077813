id: GUEST-HUNG-EARLY
kind: look-alike
name: the guest's kernel hung before it had a console
summary: >-
  QEMU is running, but the guest has not read a disk or printed anything, and its CPUs stay in the same code. Its kernel is
  probably incompatible with the CPU that QEMU provides.
class: configuration
attribution: environment
worst_effect: machine-fails
signs:
  - name: no-sign-of-life
    meaning: fatal
    says: the guest has shown no activity since it started
    effect: machine-fails
    sources: [qemu]
    anchors: ["no sign of life for"]
    pattern: '^the guest shows no sign of life for [0-9]+ s: '
    examples:
      - 'the guest shows no sign of life for 31 s: it reads no disk and writes nothing to its console; vCPU 0 running at 0xffffffff8197aeb0, vCPU 1 halted at 0xfff0; QEMU 10.0.2, CPU model max under tcg'
rules:
  - name: no sign of life
    all: [[no-sign-of-life]]
    confidence: high
    because: even a slow guest keeps reaching new code, and then reads its disks
explains: [NOT-READY-YET]
looks_like: [VM-NO-ANSWER, GUEST-PANIC]
remedy:
  - "compare the QEMU version in that line with one that boots the same image; use a different QEMU version, or a different kernel in the image"
  - "look up the address of a running vCPU in the kernel's System.map to find the function that is stuck"
prevention:
  - the emulated CPU does not advertise string instructions that kernels use without checking
