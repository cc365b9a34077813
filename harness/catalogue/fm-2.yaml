id: FM-2
kind: failure
name: stale bootstrap data from an auto-start race
summary: >-
  k3s found a datastore on its disk that was initialised with another token and refuses to start. k3s had run on this node
  before it was configured, usually because the image starts it at boot, and what it left behind was not removed.
class: state
attribution: harness
phases: [sanitize, primary, join, settle, verify]
signs:
  - name: bootstrap-token-differs
    meaning: fatal
    says: k3s refuses data that was encrypted with another token
    anchors: ["bootstrap data already found"]
    pattern: 'bootstrap data already found and encrypt'
    unless: 'errors\.New|\bgrep\b|\becho\b|assert|^\s*(#|//|\+ )'
    examples:
      - 'panic: bootstrap data already found and encrypted with different token'
      - 'time="2024-06-25T10:40:38Z" level=fatal msg="Failed to reconcile with temporary etcd: bootstrap data already found and encrypted with different token"'
      - 'time="2026-11-21T02:44:00Z" level=fatal msg="Error: preparing server: failed to bootstrap cluster data: failed to reconcile with local datastore: bootstrap data already found and encrypted with different token"'
      - 'FATA[0012] starting kubernetes: preparing server: bootstrap data already found and encrypted with different token'
    not_examples:
      - '+ grep -q "bootstrap data already found and encrypted with different token"'
      - 'return nil, false, errors.New("bootstrap data already found and encrypted with different token")'
  - name: k3s-exit-2
    meaning: symptom
    says: k3s exited with status 2
    sources: [systemd]
    anchors: ["status=2/INVALIDARGUMENT"]
    pattern: '(k3s|rke2)[\w@.-]*\.service: [Mm]ain process exited, code=exited, status=2/INVALIDARGUMENT'
    examples: ['k3s-server.service: Main process exited, code=exited, status=2/INVALIDARGUMENT']
rules:
  - name: token differs
    all: [[bootstrap-token-differs]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    ends_wait: at-once
    confidence: high
    because: k3s says so itself, and it will say so again after every restart until the old data is removed
explains: [FM-1, FM-4, NOT-READY-YET, TOKEN-REJECTED, ETCD-MEMBERSHIP]
remedy:
  - "on the node named above: stop k3s, then remove server/db, server/tls, server/cred and server/token below /var/lib/rancher/k3s and start it again"
  - "stopping k3s alone is never enough; better: build the image with its k3s units disabled and without a baked token"
  - "on a cluster with data worth keeping: start it with the token the data was created with instead"
remedy_if:
  - sign: sql-datastore
    remedy:
      - "the state is in the SQL datastore, and it is encrypted with the token it was created with: start every server with that token (`--token`, or server/token of the first server)"
      - "only where the database holds nothing worth keeping: create an empty one, and remove server/tls, server/cred and server/token below /var/lib/rancher/k3s"
remedy_in_run:
  - do not switch the sanitize phase off for an image that enables k3s
prevention:
  - images are built with k3s installed and not enabled
  - the sanitize phase stops k3s, removes what it left, and verifies that it is gone and that no k3s or containerd process is left
references:
  - https://github.com/k3s-io/k3s/issues/3888
  - https://github.com/rancher/rke2/issues/6250
