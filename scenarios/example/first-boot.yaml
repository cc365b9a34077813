# first-boot.yaml
name: first-boot
description: k3s starts after a power cut at any moment of its first start
profile: simple
nodes:
  - {name: server-1, role: server, cut_first_start: 0s..6s}
