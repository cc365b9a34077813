# https://github.com/k3s-io/k3s/issues/12436
# Fails with: index out of range
name: recreated-vlan
description: k3s survives when its VLAN interface is deleted and created again
profile: bonding-vlans
k3s: release:v1.36.3+k3s1
registries: [docker.io]
k3s_must_not_crash: true
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - name: "workaround: restart k3s together with the network"
    on: agent-1
    run: |
      cd /etc/systemd/system/k3s-agent.service.d
      printf '[Unit]\nPartOf=systemd-networkd.service\nAfter=systemd-networkd.service\n' > network.conf
      systemctl daemon-reload
  - {run: ip link delete bond0.200 && systemctl restart systemd-networkd, on: agent-1}
  - wait: cluster
