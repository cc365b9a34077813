id: GUEST-HUNG-EARLY
kind: look-alike
name: the guest's kernel hung before it had a console
summary: >-
  QEMU runs the guest, and the guest does nothing: it reads no disk and prints nothing. Its kernel and the CPU that QEMU gives it are
  incompatible.
class: configuration
attribution: environment
signs:
  - name: no-sign-of-life
    meaning: fatal
    says: the guest has done nothing since it was started
    sources: [qemu]
    anchors: ["no sign of life for"]
    pattern: '^the guest shows no sign of life for [0-9]+ s: '
    examples:
      - 'the guest shows no sign of life for 31 s: it reads no disk and writes nothing to its console; vCPU 0 running at 0xffffffff8197aeb0, vCPU 1 halted at 0xfff0; QEMU 10.0.2, CPU model max under tcg'
rules:
  - name: no sign of life
    all: [[no-sign-of-life]]
    confidence: high
    because: a working guest reads its disks much earlier, however slow it is here
explains: [NOT-READY-YET]
looks_like: [VM-NO-ANSWER, GUEST-PANIC]
remedy:
  - "compare the version of QEMU in that line with one where the same image boots; another version, or another kernel in the image, fixes it"
  - "the address of a vCPU that runs is in the kernel's System.map: it names the function that never returns"
prevention:
  - the emulated CPU advertises no string instructions that a kernel uses unchecked
