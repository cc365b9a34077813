# The rules are in the table raw, because the network policy controller can undo a change to the table filter.
description: defects from the top layer down, so that none hides the next while the cluster recovers
steps:
  - {on: agent-1, run: iptables -t raw -I PREROUTING -i cni0 -p udp --dport 53 -j DROP}
  - {on: agent-1, run: ip link set bond0.100 arp off}
  - {wait: cluster, within: 45s, name: finds pods on agent-1 do not resolve the name of a new Service and finds server-1 does not reach agent-1 on network storage}
  - {on: agent-1, run: iptables -t raw -D PREROUTING -i cni0 -p udp --dport 53 -j DROP}
  - {on: agent-1, run: ip link set bond0.100 arp on}

  - {on: server-1, run: k3s kubectl -n kube-system create cm coredns-custom --from-literal a.override=typo; k3s kubectl -n kube-system delete pod -l k8s-app=kube-dns}
  - {on: agent-1, run: ip link set bond0.100 down}
  - {wait: cluster, within: 45s, name: finds Deployment coredns is not available and finds agent-1 is not on network storage}
  - {on: server-1, run: k3s kubectl -n kube-system delete cm coredns-custom; k3s kubectl -n kube-system delete pod -l k8s-app=kube-dns}
  - {on: agent-1, run: ip link set bond0.100 up}

  - {on: agent-1, run: iptables -t raw -I PREROUTING -d 10.43.0.0/16 -j NOTRACK}
  - {on: agent-1, run: iptables -t raw -I PREROUTING -p tcp --dport 10250 -j DROP}
  - {wait: cluster, within: 45s, name: finds pods on agent-1 do not reach a new Service and finds `kubectl logs` fails for pods on agent-1}
  - {on: agent-1, run: iptables -t raw -D PREROUTING -d 10.43.0.0/16 -j NOTRACK}
  - {on: agent-1, run: iptables -t raw -D PREROUTING -p tcp --dport 10250 -j DROP}

  - {on: agent-1, run: iptables -t raw -I PREROUTING -p udp -m length --length 1400:65535 -j DROP}
  - {wait: cluster, within: 45s, name: finds full-size packets from pods on server-1 do not reach}
  - {on: agent-1, run: iptables -t raw -D PREROUTING -p udp -m length --length 1400:65535 -j DROP}

  - {on: agent-1, run: iptables -t raw -I PREROUTING -p udp --dport 8472 -j DROP}
  - {wait: cluster, within: 35s, name: finds pods on server-1 do not reach pods on agent-1}
  - {on: agent-1, run: iptables -t raw -D PREROUTING -p udp --dport 8472 -j DROP}

  - {on: agent-1, run: mv /run/flannel/subnet.env /run}
  - {wait: cluster, within: 20s, name: finds a new pod has not started on agent-1}
  - {on: agent-1, run: mv /run/subnet.env /run/flannel}

  - {on: server-1, run: chmod -x /var/lib/rancher/k3s/data/current/bin/runc}
  - {wait: cluster, within: 20s, name: finds a new pod has not started on server-1}
  - {on: server-1, run: chmod +x /var/lib/rancher/k3s/data/current/bin/runc}

  - {on: agent-1, run: iptables -t raw -I OUTPUT -p tcp --dport 6443 -j DROP}
  - {wait: cluster, within: 10s, name: finds it reaches port 6443 of no server}
  - {on: agent-1, run: iptables -t raw -D OUTPUT -p tcp --dport 6443 -j DROP}

  - {wait: node/agent-1, for: Ready, hold: 1s}
  - {on: agent-1, run: iptables -t raw -I PREROUTING -s $HARNESS_IP_SERVER_1 -j DROP}
  - {wait: cluster, within: 10s, name: "finds agent-1 has not renewed its lease: it reaches port 6443 of no server"}
  - {on: agent-1, run: iptables -t raw -F}

  - apply: dead-webhook.yaml
  - {wait: cluster, within: 10s, name: finds the API server of server-1 commits no write}
  - delete: dead-webhook.yaml

  - {on: agent-1, run: ip link set bond0.200 arp off}
  - {wait: cluster, within: 10s, name: finds server-1 does not reach agent-1 on network cluster}
  - {on: agent-1, run: ip link set bond0.200 arp on}

  - wait: cluster
