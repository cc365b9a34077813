# `ci/real-k3s split` runs it.
name: split
description: a control plane joins an etcd-only server
profile: lacp-vlans
nodes:
  - name: etcd-1
    role: server
    k3s_config: {disable-apiserver: true, disable-controller-manager: true, disable-scheduler: true}
  - {name: control-1, role: server, k3s_config: {disable-etcd: true}}
steps:
  - {k3s: snapshot, save_as: SNAPSHOT}
  - {name: the snapshot is on the server with etcd, run: test -s "$SNAPSHOT", on: etcd-1}
  - {k3s: restart, on: etcd-1}
  - name: the manifest of the disabled Traefik exists for a moment, as after a start
    run: touch /var/lib/rancher/k3s/server/manifests/traefik.yaml
    on: control-1
  - wait: cluster
