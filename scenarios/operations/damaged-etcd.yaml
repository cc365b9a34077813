# damaged-etcd.yaml, with web.yaml beside it
name: damaged-etcd
description: one server's etcd database is damaged, and it rejoins; then all three are, and a snapshot is restored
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

  # One database is damaged. The other two servers are a majority, so no snapshot is needed.
  - name: the app answers on some server
    probe: &app for n in 1 2 3; do curl -fsS -m 2 http://server-$n:30080 && exit; done; exit 1
    on: client
    every: 2s
    outage_max: 10s
    during:
      - name: the API of server-1 answers
        probe: &api |
          cd /var/lib/rancher/k3s/server/tls
          curl -fsS -m 10 --cacert server-ca.crt --cert client-admin.crt --key client-admin.key \
            https://127.0.0.1:6443/api/v1/namespaces/default
        on: server-1
        every: 10s
        during:
          - {k3s: stop, on: server-3, keep_containers: true}
          - name: overwrite the first two pages of the database
            run: &damage dd if=/dev/zero of=/var/lib/rancher/k3s/server/db/etcd/member/snap/db bs=4096 count=2 conv=notrunc,fsync
            on: server-3
          - {k3s: start, on: server-3, expect: {failure: invalid database}}
          - {name: the others accept a write, run: k3s kubectl create configmap before-snapshot, within: 1m}
          - {k3s: rejoin, on: server-3}
          - {wait: deployment/web, for: Available, within: 3m}

  # All three are damaged. What was written after the snapshot is lost.
  - {k3s: snapshot, save_as: SNAPSHOT}
  - run: k3s kubectl create configmap after-snapshot
  - name: the app returns
    probe: *app
    on: client
    every: 2s
    during:
      - name: the API of server-1 returns
        probe: *api
        on: server-1
        every: 10s
        during:
          - {k3s: stop, on: servers, keep_containers: true}
          - {name: overwrite the first two pages of every database, run: *damage, on: servers}
          - {name: the app answers without k3s, run: "curl -fsS -m 5 http://$HARNESS_NODE:30080", on: servers}
          - {k3s: start, on: servers, expect: {failure: invalid database}}    # this also stops the containers
          - {k3s: restore, from: $SNAPSHOT}
          - {wait: deployment/web, for: Available, within: 3m}
  - {wait: configmap/before-snapshot, for: Present}
  - {wait: configmap/after-snapshot, for: Absent}
  - wait: cluster
