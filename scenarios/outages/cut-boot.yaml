name: cut-boot
description: the power fails during a reboot, and again while the machine boots after an outage
profile: simple
nodes: [{name: server-1, role: server}]
steps:
  - {name: "save the files of k3s's first start, which it does not sync", run: sync}
  - {node: off, on: server-1, after: 0s..2s, during: [{node: reboot, on: server-1}]}
  - {node: off, on: server-1}
  - {node: off, on: server-1, after: 0s..2s, during: [{node: on, on: server-1}]}
  - wait: cluster
