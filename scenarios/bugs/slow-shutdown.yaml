# https://github.com/k3s-io/k3s/issues/2400
# Fails with: to shut down, expected at most
name: slow-shutdown
description: a node shuts down without waiting 90 s for its containers
profile: bonding-vlans
k3s: release:v1.36.3+k3s1
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - name: "workaround: kill the containers at shutdown"
    on: agent-1
    run: |
      systemd-run --unit kill-containers --remain-after-exit -p Before=k3s-agent.service \
        -p ExecStop='systemctl kill --signal KILL kubepods.slice' true
  - apply: web.yaml
  - {wait: pod/web, for: Ready}
  - {node: reboot, on: agent-1, shutdown_max: 1m}
