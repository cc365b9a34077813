description: the certificates of every server are renewed, one server at a time
steps:
  - k3s: rotate-certificates
  - wait: cluster
