id: PORT-IN-USE
kind: look-alike
name: a port is taken
summary: k3s (RKE2, etcd) could not listen on a port because another process is using it, often an earlier k3s that is still running.
class: state
attribution: harness
worst_effect: k3s-exits
signs:
  - name: port-in-use
    meaning: fatal
    says: a port that k3s needs is taken
    anchors: ["address already in use", "port is already allocated"]
    pattern: '(level=(fatal|panic)|^FATA\[|^panic:|"level":"(fatal|panic)"|Shutdown request received: ).*bind: address already in use|[Ff]ailed to listen.*bind: address already in use|Bind for \S+ failed: port is already allocated'
    examples:
      - 'level=error msg="Shutdown request received: \"kube-proxy exited: listen tcp 127.0.0.1:10249: bind: address already in use\""'
      - 'level=fatal msg="starting kubernetes: preparing server: listen tcp :6443: bind: address already in use"'
      - 'Error response from daemon: driver failed programming external connectivity on endpoint k3d-ci-serverlb (61e3): Bind for 0.0.0.0:6443 failed: port is already allocated'
rules:
  - name: taken
    all: [[port-in-use]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the kernel refused to bind the port
explains: [NOT-READY-YET]
check: "`ss -ltnp` on the node shows another program on the port"
remedy:
  - "run `ss -ltnp` on the node, stop the process that holds the port, and check that no k3s or containerd process remains (`docker ps` for a cluster in containers)"
remedy_if:
  - sign: port-in-use
    pattern: 'Bind for \S*:(?P<port>[0-9]+) failed'
    remedy:
      - "another container publishes port {port}: find it with `docker ps --filter publish={port}`, and remove it or choose another port"
  - sign: port-in-use
    pattern: ':(?P<port>[0-9]+): bind: '
    remedy:
      - "run `ss -ltnp 'sport = :{port}'` on the node, and stop the process that holds the port; if it is left from an earlier k3s, run `k3s-killall.sh`"
