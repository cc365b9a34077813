# What k3s and its kubelet do when a node comes and goes. `ci/real-k3s members` runs it. One server, so that it also passes on slow hosts.
name: members
description: the cluster recovers from any disruption of a node
profile: bonding-vlans
image: debian-k3s
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, memory_mib: 1536}
steps:
  - include: cluster-network
  - name: the other bond member takes over
    unplug: eth1
    on: server-1
    during:
      - run: grep eth2 /sys/class/net/bond0/bonding/active_slave
        within: 10s
      - run: curl -skfo /dev/null https://$HARNESS_IP_SERVER_1:6443/cacerts
        on: agent-1
        within: 10s
  - name: the cluster stays healthy on a slow link
    slow: eth1
    on: server-1
    delay: 100ms
    during:
      - wait: cluster
  - k3s: leave
    on: agent-1
  - run: test "$HARNESS_NODES" = server-1
  - k3s: join
    on: agent-1
  - wait: cluster
  - k3s: rejoin
    on: agent-1
  - wait: cluster
  - node: reboot
    on: agent-1
  - wait: cluster
  - {run: sync, on: agent-1}
  - node: off
    on: agent-1
  - name: a powered-off node is detected
    wait: node/agent-1
    for: Ready=Unknown
  - node: on
    on: agent-1
  - wait: cluster
