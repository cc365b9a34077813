# https://github.com/rancher/k3os/issues/554
# Fails with: not yet valid
name: lost-clock
description: a server without a clock battery starts after a power cut
profile: simple
k3s: release:v1.35.0+k3s1
nodes:
  - {name: server-1, role: server}
steps:
  - name: "workaround: have systemd move the clock forward to k3s's last start"
    run: |
      touch /usr/lib/clock-epoch
      mkdir -p /etc/systemd/system/k3s-server.service.d
      printf '[Service]\nExecStartPost=touch /usr/lib/clock-epoch\n' > /etc/systemd/system/k3s-server.service.d/clock.conf
  - {name: k3s's files are on the disk, run: sync}
  - {node: off, on: server-1, hardware_clock: lost}
  - {node: on, on: server-1, within: 1m}
