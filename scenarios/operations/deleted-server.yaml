name: deleted-server
description: a server dies, and is removed with kubectl
profile: simple
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: server-3, role: server}
steps:
  - {node: off, on: server-3}
  - run: k3s kubectl delete node server-3
  - wait: cluster
