id: DUPLICATE-NODE
kind: look-alike
name: node name already taken
summary: >-
  This node name is already registered with a different password. The node was reinstalled under the same name, or has lost
  its password in a power cut, or two nodes share a name.
class: state
attribution: harness
worst_effect: k3s-waits
signs:
  - name: node-password
    meaning: fatal_unless_recovered
    says: the server rejected the node's password
    anchors: ["Node password rejected", "node password rejected", "unable to verify hash for node", "unable to verify password for node", "Node password validation failed"]
    pattern: '[Nn]ode password rejected|unable to verify (hash|password) for node|Node password validation failed'
    examples:
      - "level=error msg=\"Node password rejected, duplicate hostname or contents of '/etc/rancher/node/password' may not match server node-passwd entry, try enabling a unique node name with the --with-node-id flag\""
rules:
  - name: password rejected
    all: [[node-password]]
    unless_recovered_by: [node-ready]
    confidence: medium
    because: the server responded, and has a different password stored for this name
explains: [NOT-READY-YET]
looks_like: [FM-3, FM-2]
remedy:
  - check that every node has a unique hostname; if a node was reinstalled, delete its secret (NAME.node-password.k3s in kube-system)
remedy_if:
  - sign: node-password
    pattern: 'for node \W?(?P<node>[a-z0-9][a-z0-9.-]*)'
    remedy:
      - "check that only one machine is called {node}; if it was reinstalled, run `kubectl -n kube-system delete secret {node}.node-password.k3s` (RKE2: .rke2)"
