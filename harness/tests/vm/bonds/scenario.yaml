name: two-bonds
description: the loss of one bond leaves the other working
profile: rack
settle_ms: 0
nodes:
  - {name: server-1, role: server, vcpus: 1, memory_mib: 768}
  - {name: client, role: helper, vcpus: 1, memory_mib: 384}
steps:
  # The client can reach this address only by its default route.
  - {run: ip address add 203.0.113.1/32 dev lo, on: server-1}
  - &route {run: ip route show default | grep 'dev bond-mgmt ', on: client, within: 20s}
  - &far {run: busybox ping -c 1 -W 2 203.0.113.1, on: client, within: 20s}
  - &cluster {run: busybox ping -c 1 -W 2 192.168.200.1, on: client, within: 20s}
  - name: no management
    unplug: bond-mgmt
    on: client
    during:
      - {run: 'test -z "$(ip route show default)"', on: client, within: 20s}
      - {run: busybox ping -c 1 -W 2 203.0.113.1, on: client, expect: {failure: Network is unreachable}}
      - *cluster
  - *route
  - *far
  - name: no data
    drop: bond-data
    on: client
    during:
      - {run: grep -x 1 /sys/class/net/data-a/carrier && grep -x 1 /sys/class/net/data-b/carrier, on: client}
      # `-I` keeps the ping from taking the default route.
      - {run: '! busybox ping -c 1 -W 2 -I bond-data.200 192.168.200.1', on: client}
      - *far
  - {run: busybox ping -c 1 -W 2 -I bond-data.200 192.168.200.1, on: client, within: 20s}
