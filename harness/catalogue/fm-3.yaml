id: FM-3
kind: failure
name: image filename collision between variants
summary: >-
  A node has the wrong identity: another node's hostname, address, seed or image. Either two variants were written to the same
  output file, or a node was given another node's seed.
class: artifact
attribution: harness
worst_effect: machine-fails
phases: [image, boot, identify, sanitize, primary, join, settle, verify]
signs:
  - name: identity-mismatch
    meaning: fatal
    says: the node's identity does not match the plan
    anchors: ["plan says", "the plan says"]
    pattern: '(^|\W)(identify|identity)\b.*\bplan says\b|is not the node the plan says|(hostname|seed|address|image|digest|machine[ -]id|MAC)\b.*\bplan says\b'
    examples:
      - 'identify: server-2: hostname is "server-1", plan says "server-2"'
      - 'identify: server-1: seed is 0011223344556677, plan says 8899aabbccddeeff'
      - 'server-2 is not the node the plan says (FM-3)'
  - name: hostname-of-another
    meaning: fatal
    says: the node has another node's hostname
    anchors: ["ostname"]
    pattern: '[Hh]ostname\b.{0,80}\b(expected|should be|but got|instead of|want(ed)?)\W{1,4}(\w+\W+)?(server|agent|node|worker)[-_]?[0-9]+|expected hostname\W{1,4}(server|agent|node|worker)[-_]?[0-9]+'
    unless: 'certificate|x509|TLS|tls|SSL|ssl'
    examples:
      - "AssertionError: hostname is 'server-2', expected 'server-1'"
      - "expected hostname 'server-1', got 'server-2'"
    not_examples:
      - 'curl: (60) SSL: hostname does not match, expected server-1'
  - name: machine-of-another
    meaning: fatal
    says: a machine has an unexpected identity
    anchors: ["xpected ", "wanted "]
    pattern: '\b([Ee]xpected|wanted) (machine|model|board|device|variant|image|node|host)\W{1,3}[\w.-]+\W{1,3}(but )?((the )?(machine|board|device|node|host|image|it|guest) )?(reports?|got|found|is|has|says|booted)\W{1,3}\w'
    unless: 'certificate|x509|TLS|tls|SSL|ssl'
    examples:
      - 'smoke: expected machine orin-nano, device reports agx-orin'
      - "expected image 'server-2', got 'server-1'"
    not_examples: ['expected device to be ready']
  - name: artifact-differs
    meaning: fatal
    says: an artifact differs from the one that was registered
    anchors: ["differs from its manifest", "is not what was registered"]
    pattern: 'differs from its manifest: |is not what was registered'
    examples: ['/cache/images/ab12 differs from its manifest: the lease file is missing', '/cache/images/ab12/root.img is not what was registered: sha256 differs']
  - name: artifact-hash-mismatch
    meaning: fatal
    says: an image has an unexpected digest
    anchors: ["ash mismatch", "igest mismatch", "hecksum mismatch", "256 mismatch", "does not match", "doesn't match", "sha256 of"]
    pattern: '(hash|digest|checksum|sha-?256)\b.{0,60}\b(mismatch|does not match|doesn.t match|differs)\b.{0,160}((image|rootfs|variant|artifact)\S*\.(wic|img|raw|qcow2|ext4)|\.wic)\b|((image|rootfs|variant|artifact)\S*\.(wic|img|raw|qcow2|ext4)|\.wic)\b.{0,160}\b(hash|digest|checksum|sha-?256)\b.{0,60}\b(mismatch|does not match|doesn.t match|differs)|sha256 of \S*\.wic\b.{0,120}\b(expected|instead of|not)\b'
    examples:
      - "error: hash mismatch in fixed-output derivation '/nix/store/abc-lab-image-server-qemuamd64.wic.drv':"
      - 'register: artifact/lab-image-server-1.wic: sha256 mismatch: expected 11aa, got 22bb'
    not_examples:
      - "error: hash mismatch in fixed-output derivation '/nix/store/abc-k3s-1.31.0.tar.gz.drv':"
      - 'Download sha256 does not match 11aa, got 22bb'
  - name: disk-of-another
    meaning: fatal
    says: a node's disk image is not the one that was meant for it
    anchors: ["wrong sha256", "but the same content"]
    pattern: 'cannot use .+: wrong sha256: expected [0-9a-f]{64}, found|the disks of \S+ and \S+ have different paths but the same content'
    examples:
      - 'cannot use out/server-2.wic: wrong sha256: expected 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08, found 60303ae22b998861bce3b28f33eec1be758a213c86c93c076dbe9f558c11c752'
      - 'the disks of server-1 and server-2 have different paths but the same content (FM-3)'
  - name: address-of-another
    meaning: fatal_unless_recovered
    says: a node does not have the expected address
    anchors: ["xpected"]
    pattern: '\b[Ee]xpected (IP |address )?([0-9]{1,3}\.){3}[0-9]{1,3}(/[0-9]+)? on \w[\w.]*,? (but )?(got|found|has):? .{0,60}?([0-9]{1,3}\.){3}[0-9]{1,3}'
    examples: ['WARNING: Expected 192.168.200.1/24 on eth1, got: 192.168.200.2/24']
    not_examples: ['WARNING: Expected 192.168.200.1/24 on eth1, got: ']
  - name: artifact-overwritten
    meaning: contributing
    says: a build overwrote another variant's artifact
    anchors: ["overwrit"]
    pattern: '(overwrit(e|es|ing|ten))\b.{0,120}\.(wic|img|raw|qcow2|ext4)\b|\.(wic|img|raw|qcow2|ext4)\b.{0,120}\boverwrit(e|es|ing|ten)'
    examples: ['WARNING: overwriting existing artifact n3x-image-server-debian-trixie-qemuamd64.wic']
rules:
  - name: not the planned node
    all: [[identity-mismatch]]
    measured: true
    ends_wait: at-once
    confidence: high
    because: the node's identity was compared with the plan after boot
  - name: wrong disk
    all: [[disk-of-another]]
    measured: true
    confidence: high
    because: the digests of the disk images were compared before boot
  - name: wrong artifact
    all: [[artifact-differs]]
    confidence: medium
    because: the artifact's digest differs from the one recorded when it was registered
  - name: wrong image
    all: [[artifact-hash-mismatch]]
    confidence: medium
    because: an image differs from the one that was registered under its name
  - name: another node's address
    all: [[address-of-another]]
    unless_recovered_by: [vm-test-passed]
    confidence: medium
    because: the address built into the node's image does not belong to this node
  - name: wrong machine
    all: [[machine-of-another]]
    confidence: medium
    because: the machine reports a different identity than its image was built for
  - name: another node's hostname
    all: [[hostname-of-another]]
    confidence: medium
    because: a node has another node's hostname
explains: [FM-1, FM-2, FM-4, NET-VLAN, NOT-READY-YET, TOKEN-REJECTED, ETCD-MEMBERSHIP, DUPLICATE-NODE]
remedy:
  - compare the two values above; the file for the node's actual name was registered under its expected name
  - "if you build your own images, give each variant a unique output name, or register each artifact before building the next"
remedy_in_run:
  - "with a recipe, run `harness image verify`, then retry; images and seeds are content-addressed"
  - "with your own disk images, check which file each node names, and give each variant a unique output name in your build"
prevention:
  - there is one base image plus a seed per node, both content-addressed
  - every artifact is registered as it is built
  - the identify phase compares seed id, hostname, addresses and image digest with the plan
references:
  - https://github.com/kyosaku-kai/n3x/blob/main/docs/ci-test-failure-modes.md
