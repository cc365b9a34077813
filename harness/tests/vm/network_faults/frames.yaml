steps:
  - name: both ways
    partition: [a]
    from: [b]
    during:
      - {run: misses 192.168.200.2 && misses 192.168.100.2 && reaches 192.168.200.3, on: a}
      - {run: misses 192.168.200.1 && reaches 192.168.200.3, on: b}
  - {run: reaches 192.168.200.2, on: a}
  - name: one way
    partition: [a]
    from: [b]
    direction: out
    during:
      - {run: nstat -n, on: [b, c]}
      - {run: shout && nstat -n, on: a}
      - {run: heard, on: c, within: 5s}
      - {run: "! heard && shout", on: b}
      - {run: heard, on: a, within: 5s}
  - name: one network
    drop: storage
    on: a
    during:
      - {run: misses 192.168.100.3 && reaches 192.168.200.3 && grep -x 1 /sys/class/net/eth1/carrier, on: a}
  - name: one NIC, inwards
    drop: eth1
    on: a
    direction: in
    during:
      - {run: nstat -n, on: [a, b]}
      - {run: shout, on: c}
      - {run: heard && nstat -n, on: b, within: 5s}
      - {run: "! heard && shout && grep -x eth1 /sys/class/net/bond0/bonding/active_slave", on: a}
      - {run: heard, on: b, within: 5s}
  - name: long frames
    mtu: 1400
    on: a
    peers: [b]
    during:
      - {run: reaches 192.168.200.2 1372 && misses 192.168.200.2 1373 && reaches 192.168.200.3 1472, on: a}
  - {run: reaches 192.168.200.2 1472, on: a}
  - name: delay
    slow: eth1
    on: a
    delay: 300ms
    jitter: 100ms
    during:
      - {run: "busybox ping -c 10 -i 0.45 -W 9 192.168.200.2 | grep -E 'min/avg/max = ([2-9]|[0-9]{2})[0-9]{2}[.]'", on: a}
  - {run: "busybox ping -c 3 -i 0.2 -W 9 192.168.200.2 | grep -E 'min/avg/max = 1?[0-9]{1,2}[.]'", on: a}
  - name: loss
    slow: eth1
    on: a
    loss: 100%
    during: [{run: misses 192.168.200.2, on: a}]
  # Faults without a name get the same one.
  - slow: eth1
    on: a
    delay: 20ms
    during:
      - slow: eth1
        on: a
        delay: 200ms
        during: [{run: reaches 192.168.200.2, on: a}]
  - name: outer partition
    partition: [a]
    from: [b]
    during:
      - name: inner partition
        partition: [a]
        from: [b]
        during: [{run: misses 192.168.200.2, on: a}]
      - name: inner limit
        mtu: 1000
        on: a
        peers: [c]
        during: [{run: misses 192.168.200.2 && misses 192.168.200.3 1000, on: a}]
      - {run: misses 192.168.200.2 && reaches 192.168.200.3 1000, on: a}
  - {run: reaches 192.168.200.2, on: a}
