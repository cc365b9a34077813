name: hardened
description: every layer of the check works on dual stack, with metrics-server, and under restrictive policies
profile: dual-stack
registries: [docker.io]
disable: [servicelb, traefik]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
steps:
  - apply: policies.yaml
  - wait: cluster
  - include: reboot
