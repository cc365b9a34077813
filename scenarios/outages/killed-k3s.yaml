name: killed-k3s
description: k3s is killed while it works, and again while it restarts
profile: simple
k3s_must_not_crash: true
nodes: [{name: server-1, role: server}]
steps:
  - {kill: k3s, on: server-1}
  - {kill: k3s, on: server-1, after: {log: Starting k3s}, during: [{k3s: restart}]}
  - wait: cluster
