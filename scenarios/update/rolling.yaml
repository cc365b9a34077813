name: rolling
description: three servers are updated one by one, and each ends in the new slot
profile: bonding-vlans
image: {disk: out/disk.img}
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: server-3, role: server}
  - {name: client, role: helper, memory_mib: 512}
steps:
  - files: [{path: /var/good.swu, from: out/good.swu}]
  - name: a server answers
    probe: for server in $HARNESS_SERVERS; do curl -fksS -m 5 https://$server:6443/ping && exit; done; exit 1
    on: client
    every: 5s
    outage_max: 30s
    during:
      - {node: must-reboot, on: server-1, during: [{run: &update update /var/good.swu && systemctl reboot, on: server-1}]}
      - wait: cluster
      - {node: must-reboot, on: server-2, during: [{run: *update, on: server-2}]}
      - wait: cluster
      - {node: must-reboot, on: server-3, during: [{run: *update, on: server-3}]}
      - wait: cluster
  - {run: grep -w slot=b /proc/cmdline && grep -x 2 /etc/image-version && bg_setenv --confirm, on: all}
