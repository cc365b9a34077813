name: rack
description: a rack loses its power, and its three servers return one by one
profile: simple
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: server-3, role: server}
steps:
  - {name: "save the files of k3s's first start, which it does not sync", run: sync, on: all}
  - {node: off, on: all}
  - {node: on, on: server-3}
  - {node: on, on: server-1}
  - {node: on, on: server-2}
  - wait: cluster
