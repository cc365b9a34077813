name: haproxy
profile: simple
debian_defaults: false
settle_ms: 2000
join_through: lb:7443
k3s_config: {from: config.yaml}
nodes:
  - {name: server-1, role: server, vcpus: 1}
  - {name: agent-1, role: agent, vcpus: 1, memory_mib: 512, joins: later}
  - name: lb
    role: helper
    vcpus: 1
    memory_mib: 512
    image: haproxy
    files:
      - path: /etc/haproxy/haproxy.cfg
        content: |
          listen k3s
            bind :7443
            timeout connect 10s
            timeout client 1h
            timeout server 1h
            server server-1 server-1:6443
before_k3s: [{run: systemctl restart haproxy, on: lb}]
steps:
  - {k3s: join, on: agent-1}
  - {run: "grep -e '--server https://lb:7443' /etc/default/k3s-agent && test -s /srv/k3s/agent/client-kubelet.crt", on: agent-1}
  - name: the configuration is used
    run: |
      test -z "$(command -v haproxy)"
      test "$(stat -c %a /etc/rancher/k3s/k3s.yaml)" = 600
      k3s kubectl get nodes -o jsonpath='{.items[0].spec.podCIDR}' | grep '^10\.52\.'
  - {k3s: snapshot, save_as: SNAPSHOT}
  - run: ls /srv/k3s/server/db/snapshots/step-*
