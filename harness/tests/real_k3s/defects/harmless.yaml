description: restrictions and faults that are no defects
steps:
  - apply: restrictions.yaml
  - {on: agent-1, run: iptables -I INPUT -i bond0.100 -j DROP; ip link set eth2 down}
  - wait: cluster
  - name: nothing is left behind
    run: test -z "$(k3s kubectl get -A pods,pvc,ing,ds,svc,endpoints,netpol,leases,events -o name | grep harness-check)"
  - {partition: agent-1, during: [wait: cluster]}
