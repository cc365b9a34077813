description: k3s is restarted on every node, and the cluster recovers
steps:
  - k3s: restart
  - wait: cluster
