steps:
  # Otherwise, the machines would confirm their neighbours some seconds after they last used them.
  - &forget {run: ip neighbour flush all, on: helpers, always: true}
  - name: nothing uses storage
    drop: storage
    on: a
    # `a` only overhears the ARP request of `b`.
    during:
      - {run: reaches 192.168.200.2, on: a}
      - {run: reaches 192.168.100.3, on: b}
  - *forget
  # The packet that would show that the inner fault is gone must not become the effect of the outer one.
  - name: nothing goes to b
    always: true
    partition: [a]
    from: [b]
    during:
      - name: inner
        mtu: 1000
        on: a
        during: [{run: reaches 192.168.200.3 && misses 192.168.200.3 1000, on: a}]
