name: api-writes
profile: simple
debian_defaults: false
settle_ms: 0
nodes:
  - {name: server-1, role: server, vcpus: 1}
  - {name: server-2, role: server, vcpus: 1}
  - {name: server-3, role: server, vcpus: 1}
steps:
  - include: api-writes
  - {k3s: snapshot, save_as: SNAPSHOT}
  - name: restore
    probe: |
      printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: w%s, labels: {lost: soon}}' $HARNESS_WRITE | k3s kubectl apply -f -
    read_back: k3s kubectl get configmaps -l lost -o name | tr -dc '0-9\n'
    during: [{k3s: restore, from: $SNAPSHOT}]
