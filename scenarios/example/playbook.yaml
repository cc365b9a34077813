# playbook.yaml, with site.yml beside it
name: playbook
description: a playbook forms the cluster, which then outlasts a partition and a reboot
profile: bonding-vlans
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
install:                                # these steps form the cluster, in place of the harness
  - host: ansible-playbook site.yml -e k3s_binary=$HARNESS_K3S_BINARY
steps:
  - partition: [agent-1]
    during: [{wait: node/agent-1, for: Ready=Unknown}]
  - include: reboot
