id: LEFTOVERS
kind: look-alike
name: leftover processes from an earlier k3s (RKE2) run
summary: >-
  Stopping k3s (RKE2) leaves its containers running, and sometimes its kubelet. One of them still holds a port, a name
  or a bridge, so its replacement cannot start.
class: state
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: name-reserved
    meaning: fatal_unless_recovered
    says: a container from the previous start still has this name
    anchors: [" is reserved for ", "is already in use by container"]
    pattern: 'failed to reserve (sandbox|container) name .*is reserved for|[Cc]onflict\. The container name .*is already in use by container'
    unless: 'failed to recover state'
    examples:
      - 'E1121 02:44:00.1     811 kuberuntime_sandbox.go:72] "Failed to create sandbox for pod" err="rpc error: code = Unknown desc = failed to reserve sandbox name \"etcd-cp1_kube-system_51c0de_1\": name \"etcd-cp1_kube-system_51c0de_1\" is reserved for \"9a77b1\""'
  - name: static-pod-port-taken
    meaning: fatal_unless_recovered
    says: the port of etcd, the kubelet or a control-plane component is already taken
    anchors: ["address already in use"]
    pattern: 'listen tcp \S*:(2379|2380|2381|2382|6443|9345|10250|10257|10259): bind: address already in use'
    unless: 'grep|echo '
    examples:
      - '{"level":"fatal","ts":"2026-11-21T02:44:00.1Z","caller":"etcdmain/etcd.go:204","msg":"discovery failed","error":"listen tcp 127.0.0.1:2380: bind: address already in use"}'
  - name: rke2-here
    meaning: neutral
    says: the node runs RKE2, whose control plane runs in static pods
    anchors: ["rke2", "RKE2", "crictl ps", "kube-system/etcd-", "static pod"]
    pattern: '\brke2\b|\bRKE2\b|rke2-server|crictl ps|kube-system/etcd-|[Ss]tatic pod'
    unless: '/rancher/k3s/'
  - name: bridge-of-before
    meaning: fatal_unless_recovered
    says: the bridge from an earlier cluster still exists, with its old address
    anchors: ["already has an IP address different from"]
    pattern: 'already has an IP address different from'
    examples: ['failed to set bridge addr: "cni0" already has an IP address different from 10.42.1.1/24']
  # containerd's shims are left over whenever k3s restarts, and do no harm.
  - name: left-over-process
    meaning: neutral
    says: systemd found a process from the previous start
    sources: [systemd]
    anchors: ["ound left-over process"]
    pattern: 'ound left-over process [0-9]+ \((kubelet|etcd|kube-[\w-]+|containerd|k3s[\w-]*|rke2[\w-]*)\)'
    examples: ['rke2-server.service: Found left-over process 2911 (kubelet) in control group while starting unit. Ignoring.']
    not_examples: ['k3s.service: Found left-over process 1822 (containerd-shim) in control group while starting unit. Ignoring.']
rules:
  - name: leftover process
    all: [[left-over-process], [static-pod-port-taken, port-in-use]]
    within_s: 7200
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: high
    because: systemd reports a leftover process, and its port is taken
  - name: leftover container name
    worst_effect: pods-fail
    shows: symptom
    possibilities: [LEFTOVERS, HUNG-IO]
    all: [[name-reserved]]
    unless_recovered_by: [pods-run, node-ready, vm-test-passed]
    confidence: medium
    because: containerd still has the container from the previous start under this name
  - name: leftover port
    shows: symptom
    possibilities: [LEFTOVERS, PORT-IN-USE]
    all: [[rke2-here], [static-pod-port-taken]]
    scope: lab
    within_s: 7200
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: the port of a static pod is taken on an RKE2 node, which suggests a leftover container from the previous start
  - name: leftover bridge
    worst_effect: pods-fail
    all: [[bridge-of-before]]
    unless_recovered_by: [pods-run, vm-test-passed]
    confidence: medium
    because: the bridge's address is outside the node's current pod range
explains: [PORT-IN-USE, NOT-READY-YET, FM-1, API-SERVICE-503]
looks_like: [PORT-IN-USE, FM-2]
check: "`ps -eo lstart,args` lists processes of containers from before the last start; `k3s-killall.sh` (RKE2: `rke2-killall.sh`) stops them"
remedy:
  - "run `k3s-killall.sh` (RKE2: `rke2-killall.sh`) before the next start, because stopping the unit leaves its containers running"
  - "after resetting the cluster or changing the pod range, reboot the node or run `ip link delete cni0; ip link delete flannel.1`"
remedy_if:
  - sign: left-over-process
    pattern: 'process (?P<pid>[0-9]+) \((?P<process>[\w-]+)\)'
    remedy:
      - "{process} (pid {pid}) is left from the previous start: end it, and start the unit again"
      - "run `k3s-killall.sh` (RKE2: `rke2-killall.sh`) before the next start, because stopping the unit leaves its containers running"
  - sign: static-pod-port-taken
    remedy:
      - "run `k3s-killall.sh` (RKE2: `rke2-killall.sh`) before the next start, because stopping the unit leaves its containers running"
  - sign: bridge-of-before
    pattern: '(?P<bridge>[\w.-]+)\W* already has an IP'
    name: "bridge {bridge} is left from an earlier cluster"
    remedy:
      - "reboot the node, or run `ip link delete {bridge}` and restart k3s; do this whenever the cluster is reset or its pod range changes"
  - sign: name-reserved
    remedy:
      - "find the container with that name (`k3s crictl ps -a`, `docker ps -a`) and remove it; if this recurs, containerd is too slow to create containers in time, usually because of its disk"
prevention:
  - before configuring a node, the harness stops k3s and verifies that no k3s or containerd process remains
references:
  - https://github.com/rancher/rke2/issues/3387
