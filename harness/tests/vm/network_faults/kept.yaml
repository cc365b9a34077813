steps:
  - name: delay
    slow: eth1
    on: a
    delay: 300ms
    during:
      - {run: "busybox ping -c 2 -W 9 192.168.200.2 | grep -E 'min/avg/max = ([3-9]|[0-9]{2})[0-9]{2}[.]'", on: a}
  - {run: "busybox ping -c 3 -i 0.2 -W 9 192.168.200.2 | grep -E 'min/avg/max = [12]?[0-9]{1,2}[.]'", on: a}
  - name: unused
    slow: eth2
    on: a
    delay: 300ms
    during: [{run: reaches 192.168.200.2, on: a}]
  - partition: [a]
    from: [b]
    during: [{run: "! busybox ping -c 1 -W 1 192.168.200.2", on: a}]
