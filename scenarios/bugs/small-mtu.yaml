# https://github.com/flannel-io/flannel/issues/1011
# Fails with: Operation timed out
name: small-mtu
description: a large response arrives over a path whose MTU is smaller than that of the nodes
profile: bonding-vlans
k3s: release:v1.36.3+k3s1
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - name: "workaround: limit the size of TCP segments"
    run: iptables -t mangle -A POSTROUTING -p tcp --tcp-flags SYN,RST SYN -j TCPMSS --set-mss 1300
    on: all
  - apply: web.yaml
  - {wait: pod/web, for: Ready}
  - {run: curl -fsS -m 5 -o /dev/null http://10.43.0.80/bin/busybox, within: 1m}
  - mtu: 1400
    on: agent-1
    during:
      - {name: the path loses large packets, run: "! busybox ping -c 1 -W 1 -s 1450 agent-1"}
      - {name: a small response arrives, run: curl -fsS -m 10 http://10.43.0.80/etc/hostname}
      - {name: a large response arrives, run: curl -fsS -m 10 -o /dev/null http://10.43.0.80/bin/busybox}
