name: metrics
description: "`wait: cluster` gives metrics-server the time that it needs after a boot"
profile: simple
datastore: sqlite
registries: [docker.io]
disable: [coredns, local-storage, servicelb, traefik]
nodes:
  - {name: server-1, role: server}
steps:
  - {run: k3s kubectl top nodes, within: 3m}
  - include: reboot
  - {name: the metrics are there at once, run: k3s kubectl top nodes}
