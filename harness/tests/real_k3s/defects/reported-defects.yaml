description: defects whose cause is only in a log, or that only an app or a machine outside the cluster sees
steps:
  - apply: dead-scheduling-webhook.yaml
  - on: server-1
    run: k3s kubectl get clusterrolebinding local-path-provisioner-bind -o json | sed s/-service-account/-nobody/ | k3s kubectl replace -f -
  - on: agent-1
    run: |
      iptables -t raw -I PREROUTING -s $HARNESS_IP_HELPER_1 -p tcp --dport 29000:29999 -j DROP
      iptables -t raw -I PREROUTING -i cni0 -d $HARNESS_IP_HELPER_1 -j DROP
  - wait: cluster
    within: 45s
    name: >-
      finds pods on agent-1 do not reach helper-1 on network cluster and finds is forbidden
      and finds agent-1 does not answer helper-1 on the port of a load balancer
      and warns a new pod in the namespace default has not started
  - delete: dead-scheduling-webhook.yaml
  - on: server-1
    run: k3s kubectl get clusterrolebinding local-path-provisioner-bind -o json | sed s/-nobody/-service-account/ | k3s kubectl replace -f -
  - {on: agent-1, run: iptables -t raw -F}

  # A power cut can leave an image with empty programs.
  - on: agent-1
    run: |
      cd /var/lib/rancher/k3s/agent/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots
      for shell in */fs/bin/sh; do mv $shell $shell.kept; install /dev/null $shell; done
  - {wait: cluster, within: 20s, name: finds exec format error}
  - on: agent-1
    run: |
      cd /var/lib/rancher/k3s/agent/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots
      for kept in */fs/bin/sh.kept; do mv $kept ${kept%.kept}; done
