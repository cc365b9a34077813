name: campaign
description: the cheapest run that boots a guest
profile: simple
image: debian-k3s
nodes:
  - {name: server-1, role: server, vcpus: 1, memory_mib: 768}
settle_ms: 0
