name: arm64-servers
description: two arm64 servers on a bond, with a partition
profile: bonding-vlans
settle_ms: 2000
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
steps:
  - run: uname -m
    on: all
    expect: {output: aarch64}
  - partition: [server-2]
    during:
      - name: the other server cannot be reached
        run: "! curl --silent --insecure --max-time 5 https://192.168.200.1:6443/ping"
        on: server-2
  - wait: cluster
