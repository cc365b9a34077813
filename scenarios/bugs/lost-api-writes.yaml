# No public report was found.
# Fails with: acknowledged writes
name: lost-api-writes
description: a server on SQLite loses no acknowledged write to the API in a power cut
profile: simple
k3s: release:v1.35.0+k3s1
datastore: sqlite
disable: [coredns, local-storage, metrics-server, servicelb, traefik]
nodes:
  - {name: server-1, role: server}
steps:
  - name: "workaround: have SQLite sync each commit"
    run: |
      mkdir -p /etc/rancher/k3s/config.yaml.d
      cat > /etc/rancher/k3s/config.yaml.d/sqlite.yaml <<'END'
      datastore-endpoint: sqlite:///var/lib/rancher/k3s/server/db/state.db?_journal=WAL&_synchronous=FULL&_busy_timeout=30000&_txlock=immediate&cache=shared
      END
      systemctl restart k3s-server
  - {name: only the writes to the API are at risk, run: sync}
  - name: write to the API
    probe: |
      cd /var/lib/rancher/k3s/server/tls
      curl -fsS -m 20 --cacert server-ca.crt --cert client-admin.crt --key client-admin.key -H content-type:application/json \
        -d "{\"metadata\": {\"name\": \"write-$HARNESS_WRITE\"}}" https://127.0.0.1:6443/api/v1/namespaces/default/configmaps
    read_back: k3s kubectl get configmaps -o name | sed -n 's|^configmap/write-||p'
    during: [{node: off, on: server-1, after: 3s}]
