name: long-outage
description: a server comes back after six hours without power
profile: simple
nodes: [{name: server-1, role: server}]
steps:
  - {name: "save the files of k3s's first start, which it does not sync", run: sync}
  - {node: off, on: server-1, hardware_clock: +6h}
  - {node: on, on: server-1}
  - wait: cluster
