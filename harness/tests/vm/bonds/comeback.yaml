name: comeback
description: no step has to wait for the network of a machine that has come back
profile: rack
nodes: [{name: a, role: helper, vcpus: 1, memory_mib: 384}]
steps:
  - name: the network comes up well after SSH
    on: a
    run: |
      mkdir -p /etc/systemd/system/systemd-networkd.service.d
      printf '[Service]\nExecStartPre=+/bin/sleep 8\n' >/etc/systemd/system/systemd-networkd.service.d/late.conf
      sync
  - {node: off, on: a}
  - {node: on, on: a}
  - &up
    on: a
    run: |
      ip -o address show up | grep 'bond-data.200 .* 192.168.200.1/'
      test "$(cat /sys/class/net/*/bonding_slave/ad_partner_oper_port_state | grep -c '^6[0-3]$')" = 4
  - name: only the member with a cable is awaited
    unplug: data-a
    on: a
    during:
      - {node: reboot, on: a}
      - {run: "grep '^6[0-3]$' /sys/class/net/data-b/bonding_slave/ad_partner_oper_port_state", on: a}
  - {node: pause, on: a, during: [{host: sleep 5}]}
  - *up
