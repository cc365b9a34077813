name: normal-work
description: the cluster outlasts a lost link and a power cut at some moment of its normal work
profile: simple
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - {name: "save the files of k3s's first start, which it does not sync", run: sync, on: all}
  - repeat: 2
    during:
      - {unplug: eth1, on: agent-1, for: 1s..5s}
      - {node: off, on: agent-1, after: 0s..5s}
      - wait: cluster
