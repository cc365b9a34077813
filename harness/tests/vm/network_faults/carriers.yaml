steps:
  - name: standby
    unplug: eth2
    on: a
    during: [{run: grep -x 0 /sys/class/net/eth2/carrier && reaches 192.168.200.2, on: a}]
  - name: flapping
    unplug: eth2
    on: a
    flap: 300ms
    during:
      - run: |
          changes=/sys/class/net/eth2/carrier_changes
          before=$(<$changes)
          until (( $(<$changes) >= before + 4 )); do sleep 0.1; done
        on: a
  - {run: grep -x 1 /sys/class/net/eth2/carrier, on: a, hold: 1s}
  - name: first switch
    switch: off
    on: access-a
    forward_delay: 3s
    during:
      - {run: grep -x 0 /sys/class/net/eth1/carrier && reaches 192.168.200.3, on: [a, b]}
      # The bond moves back as soon as the carrier returns, and its frames are lost until the switch forwards.
      - run: |
          { until grep -qx eth1 /sys/class/net/bond0/bonding/active_slave; do sleep 0.05; done
            misses 192.168.200.3; } >/run/after-carrier 2>&1 &
        on: a
  - {run: grep ' 0 packets received' /run/after-carrier && reaches 192.168.200.3, on: a, within: 5s}
  - name: outer cable
    unplug: eth2
    on: a
    during:
      - name: inner cable
        unplug: eth2
        on: a
        during: [{host: "true"}]
      - name: second switch
        switch: off
        on: access-b
        during: [{run: grep -x 0 /sys/class/net/eth2/carrier, on: helpers}]
      - {run: grep -x 0 /sys/class/net/eth2/carrier, on: a}
      - {run: grep -x 1 /sys/class/net/eth2/carrier, on: b}
  - {run: grep -x 1 /sys/class/net/eth2/carrier, on: helpers}
  - {node: off, on: c}
  - name: while booting
    unplug: eth1
    on: c
    during:
      - {node: on, on: c}
      - {run: grep -x 0 /sys/class/net/eth1/carrier && reaches 192.168.200.1, on: c, within: 30s}
