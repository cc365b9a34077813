description: an etcd snapshot is saved and restored, and the cluster recovers
steps:
  - k3s: snapshot
    save_as: SNAPSHOT
  - k3s: restore
    from: $SNAPSHOT
  - wait: cluster
