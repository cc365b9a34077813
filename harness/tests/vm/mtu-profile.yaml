name: mtu
description: an untagged network and a VLAN with MTUs of their own, on a bond that does not check its links
switches: [access]
nics: [{name: eth1, switch: access}, {name: eth2, switch: access}]
bond: {name: bond0, members: [eth1, eth2], miimon_ms: 0}
networks:
  - {name: cluster, parent: bond0, subnet: 192.168.1.0/24, mtu: 1400}
  - {name: storage, parent: bond0, vlan: 100, subnet: [192.168.100.0/24, "fd00:100::/64"], mtu: 1280}
cluster_network: cluster
