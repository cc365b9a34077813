name: internet
profile: bonding-vlans
debian_defaults: false
internet: true
nodes: [{name: a, role: helper, vcpus: 1, memory_mib: 512}]
steps:
  - {run: curl -fsS http://files.example/, on: a, expect: {output: from outside}}
  - {run: curl -fsS http://mirror.example/, on: a, expect: {output: from outside}}
  - name: private addresses, this machine and the gateway are closed
    on: a
    run: |
      for to in intranet.example this-machine.example:8080 192.168.200.254:8080 192.168.200.253:8080; do
        curl -sS -m 20 http://$to/ && exit 1 || test $? = 7
      done
  - name: a download begins
    on: a
    run: |
      mkfifo /run/go
      systemd-run sh -c 'curl -fsS http://files.example/large | { head -c 1 >/run/begun; cat /run/go - | wc -c >/run/size; }'
      until [ -s /run/begun ]; do sleep 0.1; done
  - unplug: eth1
    on: a
    during:
      - name: it ends over the other member
        on: a
        run: ': >/run/go; until [ -s /run/size ]; do sleep 0.1; done; test $(cat /run/size) = $(((32 << 20) - 1))'
  - uplink: off
    during:
      - {run: 'curl -sS -m 3 http://198.51.100.1/', on: a, expect: {failure: timed out}}
  - {run: curl -fsS http://files.example/, on: a, expect: {output: from outside}}
  - {run: 'echo from inside >/run/index.html; systemd-run busybox httpd -f -h /run', on: a}
  - name: the proxy serves its user only
    host: |
      get="curl -sS --retry 20 --retry-delay 1 --noproxy none --proxy $HARNESS_PROXY"
      $get http://a/ | grep 'from inside'
      $get --proxytunnel http://192.168.100.1/ | grep 'from inside'
      setpriv --reuid 65534 $get http://a/ | grep 'belongs to another user'
