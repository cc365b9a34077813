# server-2 has a stale neighbour entry with the broadcast address for server-1. Ping works, but TCP ignores segments that arrive
# as broadcasts. Linux checks a stale entry 5 s after its first use, and repairs it in time for the SYN that it sends after 7 s.
#
# k3s gives a request for /cacerts 10 s, and ignores the failure of its first, so a joining server exits only after a stall of 20 s.
# Here, Linux checks the entry after 22 s, and `locktime` makes it ignore ARP traffic that would repair the entry by chance.
name: fm-4
description: "FM-4: ping works, but the first TCP connection stalls, and the joining k3s gives up"
profile: bonding-vlans
settle_ms: 0
without: [prewarm] # the prevention is off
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
expect: {outcome: failure, phase: join, mode: FM-4}
