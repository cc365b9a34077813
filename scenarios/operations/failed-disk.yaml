# failed-disk.yaml, with web.yaml beside it
name: failed-disk
description: a server's disk fails, and the machine is replaced under its old name
profile: simple
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: server-3, role: server}
  - {name: client, role: helper, memory_mib: 512}
steps:
  - apply: web.yaml
  - {wait: deployment/web, for: Available, within: 3m}
  - name: the app answers on some server
    probe: for n in 1 2 3; do curl -fsS -m 2 http://server-$n:30080 && exit; done; exit 1
    on: client
    every: 2s
    outage_max: 10s
    during:
      - name: the API of server-1 answers
        probe: |
          cd /var/lib/rancher/k3s/server/tls
          curl -fsS -m 10 --cacert server-ca.crt --cert client-admin.crt --key client-admin.key \
            https://127.0.0.1:6443/api/v1/namespaces/default
        on: server-1
        every: 10s
        during:
          - disk: errors
            on: server-3
            during:
              - {run: mktemp -p /var, on: server-3, expect: {failure: Read-only file system}, within: 1m}
              - {name: the others accept a write, run: k3s kubectl create configmap written, within: 1m}

          - {node: off, on: server-3}
          - {node: replace-disks, on: server-3}
          - {node: on, on: server-3}
          # etcd still has a member of that name.
          - {k3s: join, on: server-3, expect: {failure: duplicate node name found}}
          - delete: node/server-3
          - {k3s: join, on: server-3}
          - {name: the app answers on the new server, run: "curl -fsS -m 5 http://server-3:30080", on: client, within: 3m}
  - wait: cluster
