description: the Kubernetes API loses no acknowledged write when all nodes lose their power, five times
steps:
  - {name: "save the files of k3s's first start, which it does not sync", run: sync, on: all}
  - name: write to the API
    on: servers
    probe: |
      k3s kubectl apply -f - <<END
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: write-$HARNESS_WRITE, labels: {harness-write: api}}
      END
    read_back: k3s kubectl get configmaps -l harness-write -o name | tr -dc '0-9\n'
    during:
      - repeat: 5
        during: [{node: off, on: all, after: 1s..5s}]
  - {run: k3s kubectl delete configmaps -l harness-write}
  - wait: cluster
