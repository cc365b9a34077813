name: leader-last
description: an upgrade takes etcd's leader last, and drops a flag
profile: simple
k3s_server_config: {etcd-snapshot-retention: 3}
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: server-3, role: server}
steps:
  - {k3s: upgrade, on: followers, to: "release:v1.35.1+k3s1", config: {etcd-snapshot-retention: null}}
  - {k3s: upgrade, on: leader, to: "release:v1.35.1+k3s1", config: {etcd-snapshot-retention: null}}
  - wait: cluster
