name: dual-stack
description: "one NIC as an 802.1Q trunk, the cluster's VLAN with IPv4 and IPv6, storage with IPv6 alone"
switches: [access]
nics:
  - {name: eth1, switch: access}
networks:
  - {name: cluster, parent: eth1, vlan: 200, subnet: [192.168.200.0/24, fd00:200::/64]}
  - {name: storage, parent: eth1, vlan: 100, subnet: fd00:100::/64}
cluster_network: cluster
