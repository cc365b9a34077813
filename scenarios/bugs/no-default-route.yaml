# https://github.com/k3s-io/k3s/issues/8748
# Fails with: Couldn't connect to server
name: no-default-route
description: a node without a gateway reaches Services
profile: bonding-vlans
k3s: release:v1.36.3+k3s1
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - name: "workaround: add a default route that leads nowhere"
    on: agent-1
    run: |
      ip link add dummy0 up type dummy
      ip route add default dev dummy0 src $HARNESS_IP_AGENT_1 metric 9000
  - {run: "curl -fksS -m 5 https://10.43.0.1/ping", on: agent-1}
  - {run: ip route delete default dev bond0.200, on: agent-1}
  - {run: "curl -fksS -m 5 https://10.43.0.1/ping", on: agent-1}
