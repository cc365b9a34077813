id: CERT-DAMAGED
kind: look-alike
name: a key or certificate of k3s is empty or damaged
summary: >-
  k3s finds nothing valid in one of its own key or certificate files, and does not replace it. A power cut soon after k3s has
  written such a file can leave it empty.
class: state
attribution: product
worst_effect: k3s-exits
signs:
  - name: cert-file-damaged
    meaning: fatal_unless_recovered
    says: k3s found no valid key or certificate in one of its own files
    anchors: ["data does not contain ", "error loading key from "]
    pattern: 'error (reading|loading key from) \S*/(agent|server/tls(/etcd)?)/[\w.-]+\.(crt|key): (<nil>|data does not contain (a|any) valid )'
    examples:
      - 'level=fatal msg="error reading /var/lib/rancher/k3s/server/tls/etcd/peer-ca.crt: data does not contain any valid RSA or ECDSA certificates"'
      - 'level=info msg="Waiting to retrieve agent configuration; server is not ready: error loading key from /data/agent/client-kubelet.key: <nil>"'
    not_examples:
      - 'error loading key from /var/lib/rancher/k3s/agent/client-kubelet.key: open /var/lib/rancher/k3s/agent/client-kubelet.key: permission denied'
      - 'error reading /etc/webhook/tls.crt: data does not contain any valid RSA or ECDSA certificates'
rules:
  - name: nothing valid in the file
    all: [[cert-file-damaged]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: k3s names the file, which it could read but not parse
explains: [NOT-READY-YET]
looks_like: [FM-2]
remedy:
  - &find "stop k3s, back up /var/lib/rancher/k3s, and look for other empty files: `find /var/lib/rancher/k3s/server /var/lib/rancher/k3s/agent /etc/rancher/node -maxdepth 3 -type f -empty`"
  - restore the damaged files from a backup
remedy_if:
  - sign: cert-file-damaged
    pattern: 'error (reading|loading key from) (?P<folder>\S*/agent)/(?P<file>[\w.-]+): '
    name: &name "{file} is empty or damaged"
    remedy:
      - *find
      - "remove {folder}/{file} and any empty key or certificate beside it; k3s creates them again when it starts"
      - "if /etc/rancher/node/password is empty too, remove it, and delete the node from the cluster before it joins again"
  - sign: cert-file-damaged
    pattern: 'error (reading|loading key from) (?P<folder>\S*/server)/tls(/etcd)?/(?P<file>[\w.-]+): '
    name: *name
    remedy:
      - *find
      - "if the cluster has run before, restore the damaged files in {folder}/tls from a backup or from another server; nodes would not trust a new CA"
      - "if this server has never finished its first start, move {folder} away and start k3s again"
