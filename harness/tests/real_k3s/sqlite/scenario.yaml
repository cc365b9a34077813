# `ci/real-k3s sqlite` runs it. Needs openssl on this machine.
name: sqlite
description: a server with a custom certificate authority migrates from SQLite to etcd
profile: vlans
datastore: sqlite
nodes:
  - {name: server-1, role: server}
before_k3s:
  - name: install a new certificate authority
    host: |
      folder=$(mktemp -d)
      trap 'rm -r "$folder"' EXIT
      cd "$folder"
      openssl ecparam -name prime256v1 -genkey -noout -out server-ca.key
      openssl req -x509 -subj /CN=custom -key server-ca.key -out server-ca.crt
      tar -c server-ca.* | ssh -F "$HARNESS_SSH_CONFIG" server-1 \
        'tar -xoC /root && install -D -m 600 -t /var/lib/rancher/k3s/server/tls /root/server-ca.*'
steps:
  - name: the data is in SQLite
    run: |
      test -s /var/lib/rancher/k3s/server/db/state.db
      k3s kubectl create configmap kept --from-literal stored-in=sqlite
  - {k3s: configure, on: servers, config: {cluster-init: true}}
  - wait: cluster
  - {k3s: snapshot, save_as: SNAPSHOT}
  - name: the data and the certificate authority are kept
    run: k3s kubectl --certificate-authority /root/server-ca.crt get configmap kept -o jsonpath='{.data.stored-in}'
    expect: {output: sqlite}
