id: NO-WAY-IN
kind: look-alike
name: the harness could not get into a machine
summary: >-
  A node was started from its own disk, but the image accepted none of the harness's ways in, or could not run an SSH
  server for it.
class: configuration
attribution: configuration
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
    says: the harness's SSH server could not be started in the machine
    anchors: ["harness-access: FAILED"]
    pattern: 'harness-access: FAILED \S'
    examples: ['harness-access: FAILED the image has no SSH server: found neither sshd nor dropbear']
rules:
  - name: no way in
    all: [[no-way-in]]
    confidence: high
    because: the machine has booted, and every way in was tried
  - name: no SSH server
    all: [[access-failed]]
    confidence: high
    because: the harness's script ran in the machine, and reported the error
explains: [VM-NO-ANSWER, NOT-READY-YET]
looks_like: [BOOT-STALLED]
remedy:
  - "set `login` in the scenario's `image`, or build the image with one of the ways in that the error lists"
remedy_if:
  - sign: access-failed
    remedy:
      - the image needs OpenSSH's sshd or Dropbear, which need not be enabled, and the virtio_net driver
