name: split
description: a cluster survives the loss of a switch, and notices that its first server is cut off
profile: bonding-vlans
debian_defaults: false
settle_ms: 2000
# With the timeouts for slow hosts, it would take eight minutes to notice a lost node.
k3s_config:
  kube-controller-manager-arg:
    [node-monitor-grace-period=30s, leader-elect-lease-duration=50s, leader-elect-renew-deadline=45s]
nodes:
  - {name: server-1, role: server, vcpus: 1, memory_mib: 768}
  - {name: server-2, role: server, vcpus: 1, memory_mib: 768}
  - {name: server-3, role: server, vcpus: 1, memory_mib: 768}
steps:
  - name: no switch
    switch: off
    on: access-a
    during: [{wait: cluster}]
  - name: no first server
    partition: [server-1]
    during:
      - {wait: node/server-1, for: Ready=Unknown}
      # Only a server with a quorum can read a node.
      - host: |
          for key in client-certificate client-key; do
            grep -o "$key-data\":[^,}]*" "$KUBECONFIG" | cut -d '"' -f 3 | base64 -d >$key.pem
          done
          curl -skf -m 60 --cert client-certificate.pem --key client-key.pem \
            "$(grep -o 'https://127.0.0.1:[0-9]*' "$KUBECONFIG")/api/v1/nodes/server-1"
        expect: {output: NodeStatusUnknown}
  - wait: cluster
