id: FM-2
kind: failure
name: stale bootstrap data from an auto-start race
summary: >-
  k3s found a datastore on disk that was initialised with a different token, and refuses to start. Either the token was changed,
  or k3s ran on this node before it was configured, as it does if the image starts it at boot.
class: state
attribution: harness
worst_effect: k3s-exits
phases: [sanitize, primary, join, settle, verify]
signs:
  - name: bootstrap-token-differs
    meaning: fatal
    says: k3s rejected data that was encrypted with a different token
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
    because: k3s reports this itself, and will fail on every restart until the token matches the data
explains: [FM-1, FM-4, NOT-READY-YET, TOKEN-REJECTED, ETCD-MEMBERSHIP]
remedy:
  - "to keep the cluster, start k3s with its original token, which is in /var/lib/rancher/k3s/server/token"
  - "only if the node has no data that you need: stop k3s and back up /var/lib/rancher/k3s/server; then remove server/db, server/tls, server/cred and server/token, and restart it"
  - "if the image starts k3s at boot, stopping it is never enough; build the image with its k3s units disabled and without a baked-in token"
remedy_if:
  - sign: sql-datastore
    remedy:
      - "the state in the SQL datastore is encrypted with the original token: start every server with that token (`--token`, or server/token from the first server)"
      - "only if you do not need the data: back up the database and /var/lib/rancher/k3s/server, create an empty database, and remove server/tls, server/cred and server/token"
remedy_in_run:
  - do not disable the sanitize phase for an image that enables k3s
prevention:
  - images are built with k3s installed but not enabled
  - the sanitize phase stops k3s, removes its data, and verifies that no data and no k3s or containerd process remains
references:
  - https://github.com/k3s-io/k3s/issues/3888
  - https://github.com/rancher/rke2/issues/6250
