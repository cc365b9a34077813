id: SEPARATE-CLUSTERS
kind: look-alike
name: servers started separate clusters
summary: More than one server initialised a cluster. Each has its own certificate authority, and knows nothing of the others.
class: configuration
attribution: product
worst_effect: k3s-waits
signs:
  - name: own-cluster
    meaning: fatal
    says: the servers have different certificate authorities
    anchors: ["has formed a cluster of its own"]
    pattern: '\S+ has formed a cluster of its own'
    examples: ['server-2 has formed a cluster of its own: its certificate authority is not that of server-1']
rules:
  - name: authorities differ
    all: [[own-cluster]]
    confidence: high
    because: all servers of one cluster have the same certificate authority
looks_like: [FM-2]
remedy:
  - "set `cluster-init` on the first server only, and `server: https://FIRST:6443` on the others, before k3s first starts there"
