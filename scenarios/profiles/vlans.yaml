name: vlans
description: "one NIC as an 802.1Q trunk, cluster and storage on a VLAN each"
switches: [access]
nics:
  - {name: eth1, switch: access}
networks:
  - {name: cluster, parent: eth1, vlan: 200, subnet: 192.168.200.0/24}
  - {name: storage, parent: eth1, vlan: 100, subnet: 192.168.100.0/24}
cluster_network: cluster
