name: under-kvm
description: one server on a bond, with a cable pulled
profile: bonding-vlans
settle_ms: 2000
nodes:
  - {name: server-1, role: server, vcpus: 1, memory_mib: 768}
steps:
  - unplug: eth1
    on: server-1
    during:
      - name: the bond has failed over
        run: cat /sys/class/net/bond0/bonding/active_slave
        expect: {output: eth2}
