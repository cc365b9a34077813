# A CNI for one node. Like Cilium or Calico, it is a DaemonSet that puts plugins and a configuration on the node.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: bridge-cni, namespace: kube-system}
spec:
  selector:
    matchLabels: {app: bridge-cni}
  template:
    metadata:
      labels: {app: bridge-cni}
    spec:
      hostNetwork: true
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers:
        - name: install
          image: busybox:1.37
          command:
            - sh
            - -ec
            - |
              # The plugins are Debian's, or else k3s's.
              plugins=/usr/lib/cni
              [ -d /host$plugins ] || plugins=/var/lib/rancher/k3s/data/cni
              mkdir -p /host/opt/cni/bin /host/etc/cni/net.d
              for name in bridge host-local loopback; do ln -sf $plugins/$name /host/opt/cni/bin; done
              echo '{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods0",
                "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.52.0.0/24"}}]}' > /host/etc/cni/net.d/new
              mv /host/etc/cni/net.d/new /host/etc/cni/net.d/10-pods.conflist
              exec sleep 365d
          volumeMounts: [{name: host, mountPath: /host}]
      volumes: [{name: host, hostPath: {path: /}}]
