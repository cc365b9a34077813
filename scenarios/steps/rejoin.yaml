description: each node in turn leaves the cluster, drops its state, and rejoins through another server
steps:
  - k3s: rejoin
  - wait: cluster
