# app-ready.yaml, with app.yaml beside it
name: app-ready
description: a cluster with the app on it, as the set-up of test_app.py
profile: bonding-vlans
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
steps:
  - apply: app.yaml
  - {wait: deployment/app, for: Available, within: 3m}
  - {run: "curl -fsS -m 5 http://$HARNESS_NODE:30080", on: all, within: 1m}
