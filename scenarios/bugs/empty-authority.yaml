# No public report was found.
# Fails with: client-ca.crt is empty since the power cut
name: empty-authority
description: a server starts after a power cut just after it has created its certificate authorities
profile: simple
k3s: release:v1.36.3+k3s1
nodes:
  - {name: server-1, role: server, cut_first_start: {log: Active TLS secret}}
