# `ci/real-k3s etcd-defect` runs it, like `defects`.
name: etcd-defect
description: one byte changes in the database of one etcd member
profile: bonding-vlans
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
steps:
  - files: [{path: /root/rot, from: rot, mode: "0755"}]
  - apply: canary.yaml
  - {run: /root/rot 2, on: server-2, within: 10s}
  - {wait: cluster, within: 25s, name: finds etcd has different data on server-2 and server-1}
  - {run: /root/rot 1, on: server-2, always: true}
  - {wait: cluster, always: true}
