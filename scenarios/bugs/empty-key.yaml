# No public report was found.
# Fails with: .key is empty since the power cut
name: empty-key
description: a server starts after a power cut just after it has written its kubelet's keys
profile: simple
k3s: release:v1.36.3+k3s1
nodes:
  - {name: server-1, role: server, cut_first_start: {log: Running kubelet}}
