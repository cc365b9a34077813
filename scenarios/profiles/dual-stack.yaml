name: dual-stack
description: "one NIC as an 802.1Q trunk, with a dual-stack cluster VLAN and an IPv6-only storage VLAN"
switches: [access]
nics:
  - {name: eth1, switch: access}
networks:
  - {name: cluster, parent: eth1, vlan: 200, subnet: [192.168.200.0/24, fd00:200::/64]}
  - {name: storage, parent: eth1, vlan: 100, subnet: fd00:100::/64}
cluster_network: cluster
