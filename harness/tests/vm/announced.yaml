name: announced
description: the proxy reaches an address of a lab network only if a machine announces it
profile: dual-stack
nodes: [{name: a, role: helper, vcpus: 1, memory_mib: 384}]
steps:
  - name: the node redirects its own connections, as kube-proxy does
    on: a
    run: |
      echo from inside >/run/index.html
      systemd-run busybox httpd -f -h /run
      for to in 192.168.200.50 10.43.0.50; do iptables -t nat -A OUTPUT -d $to -j DNAT --to 192.168.200.1; done
      ip6tables -t nat -A OUTPUT -d fd00:200::50 -j DNAT --to fd00:200::1
      until curl -fsS http://192.168.200.50/; do sleep 0.1; done
      curl -fsS 'http://[fd00:200::50]/'
  - host: |
      get() { curl -sS --noproxy none --proxy "$HARNESS_PROXY" "http://$1/"; }
      for to in a 192.168.200.1 '[fd00:100::1]' 10.43.0.50; do get "$to" | grep 'from inside'; done
      for to in 192.168.200.50 '[fd00:200::50]'; do get "$to" | grep 'no machine announces .* network cluster'; done
  - {run: ip address add 192.168.200.50/32 dev eth1.200 && ip address add fd00:200::50/128 dev eth1.200 nodad, on: a}
  - host: |
      for to in 192.168.200.50 '[fd00:200::50]'; do
        curl -sS --noproxy none --proxy "$HARNESS_PROXY" "http://$to/" | grep 'from inside'
      done
