# etcd with two members needs both for every write. The host starves server-2, so server-1 cannot renew its leases either,
# although it has all the CPU it wants. After 10 s without a renewal, k3s exits, and nothing starts it again.
name: fm-1
description: "FM-1: one of two servers is starved of CPU, and k3s exits on the other"
profile: simple
timing: off # k3s's own timeouts, even on a slow host
settle_ms: 0
nodes:
  - {name: server-1, role: server, vcpus: 1}
  - {name: server-2, role: server, vcpus: 1}
files:
  # The prevention is off.
  - {path: /etc/systemd/system/k3s-server.service.d/30-no-restart.conf, content: "[Service]\nRestart=no\n"}
steps:
  - starve: 0.1%
    on: server-2
    during:
      - name: k3s exits on server-1
        run: while systemctl is-active --quiet k3s-server; do sleep 1; done
        on: server-1
        timeout: 2m
  - name: k3s comes back
    run: until systemctl is-active --quiet k3s-server; do sleep 1; done
    on: server-1
    timeout: 1s
expect: {outcome: failure, phase: steps, mode: FM-1}
