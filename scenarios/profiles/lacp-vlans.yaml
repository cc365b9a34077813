name: lacp-vlans
description: "two NICs on two joined switches as an 802.3ad (LACP) bond, cluster and storage on a VLAN each"
switches: [access-a, access-b]
joined: true
nics:
  - {name: eth1, switch: access-a}
  - {name: eth2, switch: access-b}
bond: {name: bond0, members: [eth1, eth2], mode: 802.3ad, miimon_ms: 100}
networks:
  - {name: cluster, parent: bond0, vlan: 200, subnet: 192.168.200.0/24}
  - {name: storage, parent: bond0, vlan: 100, subnet: 192.168.100.0/24}
cluster_network: cluster
