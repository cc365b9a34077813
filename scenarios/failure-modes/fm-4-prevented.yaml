# The neighbour entry of fm-4. Phase `prewarm` makes the first connection, and waits until it succeeds. By then Linux has
# repaired the entry, and k3s connects at once. The phase's note shows the entry as it was before.
name: fm-4-prevented
description: "the same neighbour entry; phase prewarm makes the slow connection before k3s starts"
profile: bonding-vlans
settle_ms: 0
nodes:
  - {name: server-1, role: server, vcpus: 1}
  - name: server-2
    role: server
    vcpus: 1
    # Otherwise, a second start of k3s would hide the failure of the first.
    files: [{path: /etc/systemd/system/k3s-server.service.d/30-no-restart.conf, content: "[Service]\nRestart=no\n"}]
before_k3s:
  - name: ping works with the broadcast address
    on: server-2
    run: |
      ip neigh replace "$HARNESS_IP_SERVER_1" lladdr ff:ff:ff:ff:ff:ff dev bond0.200 nud permanent
      busybox ping -c 1 "$HARNESS_IP_SERVER_1"
  # Otherwise, server-1 would soon ask for server-2's address, and its request would repair the entry.
  - {name: server-1 forgets its neighbours, on: server-1, run: ip neigh flush dev bond0.200}
  - name: leave a stale entry with the broadcast address
    on: server-2
    run: |
      sysctl -w net/ipv4/neigh/bond0.200/locktime=360000 net/ipv4/neigh/bond0.200/delay_first_probe_time=22
      ip neigh replace "$HARNESS_IP_SERVER_1" lladdr ff:ff:ff:ff:ff:ff dev bond0.200 nud stale
steps:
  - name: a connection has stalled, with at least three SYNs sent again
    on: server-2
    run: nstat -asz TcpExtTCPSynRetrans | grep -E 'Retrans +([3-9]|[1-9][0-9]+) '
