steps:
  - partition: [a]
    from: [b]
    during:
      - switch: off
        on: access-a
        during:
          - slow: eth2
            on: c
            delay: 2s
            during:
              - unplug: eth2
                on: b
                flap: 100ms
                during: [{name: innermost, run: busybox ping 192.168.200.1, on: c}]
