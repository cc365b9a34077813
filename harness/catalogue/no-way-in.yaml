id: NO-WAY-IN
kind: look-alike
name: the harness could not get into a machine
summary: >-
  A node was started from its own disk, but the image accepted none of the harness's ways in, or could not run the
  harness's agent.
class: configuration
attribution: configuration
worst_effect: machine-fails
deliberate_cause: never
signs:
  - name: no-way-in
    meaning: fatal
    says: the image accepted none of the ways in
    sources: [harness]
    anchors: ["found no way into the machine"]
    pattern: 'found no way into the machine'
    examples: ['found no way into the machine']
  - name: access-failed
    meaning: fatal
    says: the harness's script has failed in the machine
    anchors: ["harness-access: FAILED"]
    pattern: 'harness-access: FAILED \S'
    examples: ['harness-access: FAILED found no virtio-serial port; the kernel needs the driver virtio_console']
rules:
  - name: no way in
    all: [[no-way-in]]
    confidence: high
    because: the machine has booted, and every way in was tried
  - name: script failed
    all: [[access-failed]]
    confidence: high
    because: the harness's script ran in the machine, and reported the error
explains: [VM-NO-ANSWER, NOT-READY-YET]
looks_like: [BOOT-STALLED]
remedy:
  - "set `login` in the scenario's `image`, if the image has an account to log in to"
  - build the image with one of the ways in that the error lists
remedy_if:
  - sign: access-failed
    remedy:
      - see the requirements in docs/own-images.md; the kernel needs ext4, and the drivers virtio_blk and virtio_console
