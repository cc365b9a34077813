# The start of every scenario of the network faults' tests; the other files have the steps.
name: network-faults
description: faults between three machines without a cluster
profile: bonding-vlans
debian_defaults: false
nodes:
  - {name: a, role: helper, vcpus: 1, memory_mib: 384}
  - {name: b, role: helper, vcpus: 1, memory_mib: 384}
  - {name: c, role: helper, vcpus: 1, memory_mib: 384}
files:
  # reaches ADDRESS [BYTES]: a ping is answered. misses ADDRESS [BYTES]: it is not.
  - path: /usr/local/bin/reaches
    mode: "0755"
    content: |
      #!/bin/sh
      for try in 1 2 3 4 5; do busybox ping -q -c 1 -W 3 -s "${2:-56}" "$1" && exit; done
  - path: /usr/local/bin/misses
    mode: "0755"
    content: |
      #!/bin/sh
      busybox ping -q -c 1 -W 1 -s "${2:-56}" "$1" 2>&1 | grep ' 0 packets received'
  # shout: sends a broadcast, which needs neither ARP nor a reply. heard: one has arrived since the last `nstat -n`.
  - path: /usr/local/bin/shout
    mode: "0755"
    content: |
      #!/bin/sh
      busybox ping -q -c 1 -W 1 192.168.200.255 | grep '1 packets transmitted'
  - path: /usr/local/bin/heard
    mode: "0755"
    content: |
      #!/bin/sh
      nstat -s IcmpInEchos | grep IcmpInEchos
