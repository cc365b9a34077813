# https://github.com/k3s-io/k3s/issues/3092
# Fails with: no servers could be reached
name: single-coredns
description: names are resolved after a node with CoreDNS has lost power
profile: bonding-vlans
k3s: release:v1.36.3+k3s1
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - name: "workaround: run CoreDNS on two nodes"
    run: k3s kubectl -n kube-system scale deployment coredns --replicas 2
  - name: maintenance of server-1 moves CoreDNS to agent-1
    run: k3s kubectl drain server-1 --pod-selector k8s-app=kube-dns && k3s kubectl uncordon server-1
  - {wait: pod, selector: k8s-app=kube-dns, namespace: kube-system, for: Ready}
  - {run: busybox nslookup -type=a kubernetes.default.svc.cluster.local 10.43.0.10, within: 20s}
  - {node: off, on: agent-1}
  - {wait: node/agent-1, for: Ready=Unknown}
  - {run: busybox nslookup -type=a kubernetes.default.svc.cluster.local 10.43.0.10, within: 20s}
