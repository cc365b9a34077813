name: mixed
description: an amd64 server with an arm64 agent, and an upgrade of both
profile: simple
settle_ms: 2000
nodes:
  - {name: server-1, role: server, vcpus: 1, arch: amd64}
  - {name: agent-1, role: agent, vcpus: 1, arch: arm64}
steps:
  - k3s: upgrade
    to: file:k3s-{arch}
  - run: k3s kubectl get node server-1 -o json
    on: server-1
    expect: {output: amd64}
  - run: k3s kubectl get node agent-1 -o json
    on: server-1
    expect: {output: arm64}
