id: CONTAINERD-STORE
kind: look-alike
name: containerd does not start, since its store has one name twice
summary: >-
  containerd's store has two sandboxes or containers of the same name, as a power cut or a crash can leave it. containerd
  exits at every start, and a restart of the machine does not change that.
class: state
attribution: product
worst_effect: k3s-exits
signs:
  - name: name-stored-twice
    meaning: fatal_unless_recovered
    says: containerd found two sandboxes or containers of one name in its store
    anchors: ["failed to recover state: failed to reserve"]
    pattern: 'failed to recover state: failed to reserve (sandbox|container) name'
    unless: 'grep|echo '
    examples:
      - 'level=fatal msg="Failed to run CRI service" error="failed to recover state: failed to reserve sandbox name \"web-0_shop_77d0_2\": name \"web-0_shop_77d0_2\" is reserved for \"9a77b1\""'
rules:
  - name: a name is stored twice
    all: [[name-stored-twice]]
    unless_recovered_by: [k3s-says-up, pods-run, node-ready, vm-test-passed]
    confidence: high
    because: containerd names the duplicate as the reason why it cannot load its state
explains: [LEFTOVERS, NOT-READY-YET, API-SERVICE-503]
looks_like: [LEFTOVERS, DATASTORE-CORRUPT]
remedy:
  - "stop k3s and its containers with `k3s-killall.sh` (RKE2: `rke2-killall.sh`), rename /var/lib/rancher/k3s/agent/containerd, and start it again; a separate containerd has its store in /var/lib/containerd"
  - "the node then has to pull or import its images again; the cluster's data and the volumes are not in that folder"
references:
  - https://github.com/k3s-io/k3s/issues/5189
  - https://github.com/containerd/cri/issues/1014
