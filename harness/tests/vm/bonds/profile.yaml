name: rack
description: one 802.3ad bond for the default route, and another for the cluster
switches: [access-a, access-b]
joined: true
nics:
  - {name: eth1, switch: access-a}
  - {name: eth2, switch: access-b}
  - {name: data-a, switch: access-a}
  - {name: data-b, switch: access-b}
bonds:
  - {name: bond-mgmt, members: [eth1, eth2], mode: 802.3ad}
  - {name: bond-data, members: [data-a, data-b], mode: 802.3ad}
networks:
  - {name: management, parent: bond-mgmt, subnet: 192.168.10.0/24}
  - {name: cluster, parent: bond-data, vlan: 200, subnet: 192.168.200.0/24}
cluster_network: cluster
default_route: management
