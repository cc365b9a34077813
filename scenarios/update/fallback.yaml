# fallback.yaml
name: fallback
description: a node falls back from an update that panics, and from one that hangs
profile: simple
image: {disk: out/disk.img}
nodes:
  - {name: server-1, role: server}
steps:
  - files:
      - {path: /var/panic.swu, from: out/panic.swu}
      - {path: /var/hang.swu, from: out/hang.swu}
  - node: must-reboot
    on: server-1
    failed_boots: 1
    during: [{run: update /var/panic.swu && systemctl reboot}]
  - {name: it is back in slot A, run: grep -w slot=a /proc/cmdline}
  - node: must-reboot
    on: server-1
    failed_boots: 1
    during: [{run: update /var/hang.swu && systemctl reboot}]
  - {name: it is back in slot A, run: grep -w slot=a /proc/cmdline}
  - wait: cluster
