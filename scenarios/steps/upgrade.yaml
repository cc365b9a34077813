description: k3s is upgraded on every node, servers first, and the cluster recovers
steps:
  - k3s: upgrade
    to: release:v1.35.1+k3s1   # the new k3s: another release, or `file:k3s` for a binary next to this file
  - wait: cluster
