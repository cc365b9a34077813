id: UNPACKED-DAMAGED
kind: look-alike
name: the programs that k3s has unpacked are damaged
summary: >-
  At the first start of a version, k3s unpacks its programs into its data folder. It does not sync them, and does not check them
  again, so a power cut can leave them empty or truncated for good.
class: state
attribution: product
worst_effect: k3s-exits
signs:
  - name: k3s-unpacks
    meaning: neutral
    says: k3s unpacked its programs
    anchors: ["Preparing data dir"]
    pattern: 'Preparing data dir /'
    examples: ['level=info msg="Preparing data dir /var/lib/rancher/k3s/data/9a4bcc44"']
  - name: k3s-bus-error
    meaning: neutral
    says: k3s was killed by SIGBUS, as a truncated program is
    anchors: ["status=7/BUS"]
    pattern: 'k3s[\w-]*\.service: Main process exited, code=(dumped|killed), status=7/BUS'
    examples: ['k3s-server.service: Main process exited, code=dumped, status=7/BUS']
    not_examples: ['backup.service: Main process exited, code=dumped, status=7/BUS']
  - name: unpacked-not-executable
    meaning: fatal_unless_recovered
    says: k3s failed to execute a program that it has unpacked
    anchors: ["failed: exec format error"]
    pattern: 'exec \S*/data/[0-9a-f]+/bin/\S+ failed: exec format error'
    examples: ['level=fatal msg="exec /var/lib/rancher/k3s/data/9a4bcc44/bin/k3s-server failed: exec format error"']
rules:
  - name: not a program
    all: [[unpacked-not-executable]]
    unless_recovered_by: &started [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: the k3s binary runs on this machine, but a program that it has unpacked does not
  - name: crashes since the next boot
    all: [[k3s-unpacks], [journal-starts], [k3s-bus-error]]
    ordered: true
    within_s: 1800
    none: [{sign: disk-error, when: any}]
    unless_recovered_by: *started
    confidence: medium
    because: the machine booted again soon after k3s had unpacked its programs, and k3s crashes since then
explains: [DISK-FAILING, NOT-READY-YET]
looks_like: [FM-7, DISK-FAILING]
remedy:
  - "find the damaged files: `cd /var/lib/rancher/k3s/data/current/bin && sha256sum -c --quiet .sha256sums`"
  - "remove the folder that /var/lib/rancher/k3s/data/current points to; k3s unpacks it again when it starts"
