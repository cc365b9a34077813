id: NOT-READY-YET
kind: look-alike
name: the server was not up
summary: >-
  A joining node found the server's port closed, or open but not serving k3s. The server had not started yet, or had stopped; look
  for the cause on the server, not on the joining node.
class: timing
attribution: product
worst_effect: k3s-exits
phases: [prewarm, join, settle, verify, steps]
signs:
  - name: join-refused
    meaning: symptom
    at_startup: true
    says: the server's port was closed
    anchors: ["connection refused"]
    pattern: '(failed to get CA certs|CA cert validation failed|/cacerts|/v1-k3s/|/v1-rke2/).*connection refused'
    examples: ['FATA[0000] starting kubernetes: preparing server: failed to get CA certs: Get "https://10.255.0.101:6443/cacerts": dial tcp 10.255.0.101:6443: connect: connection refused']
  - name: join-cut
    meaning: symptom
    at_startup: true
    says: the server's port is open but not serving k3s
    anchors: ["failed to get CA certs", "CA cert validation failed"]
    pattern: '(failed to get CA certs|CA cert validation failed).*(EOF|connection reset by peer|broken pipe|: 50[0-9] |: 40[0-9] )'
    unless: 'unexpected EOF while|x509|(127\.0\.0\.1|\[::1\]):6444/cacerts.*(EOF|connection reset by peer|broken pipe)'
    counts: {at_least: 2, within_s: 300}
    examples:
      - 'level=error msg="failed to get CA certs: Get \"https://10.0.0.1:6443/cacerts\": EOF"'
      - 'level=error msg="failed to get CA certs: https://127.0.0.1:39935/cacerts: 503 Service Unavailable"'
  - name: balancer-cuts
    meaning: symptom
    at_startup: true
    says: the agent's load balancer got no answer from any server
    anchors: [":6444/cacerts"]
    pattern: '(127\.0\.0\.1|\[::1\]):6444/cacerts.*(EOF|connection reset by peer|broken pipe)'
    counts: {at_least: 2, within_s: 300}
    examples: ['level=error msg="failed to get CA certs: Get \"https://127.0.0.1:6444/cacerts\": EOF"']
  - name: join-cut-fatal
    meaning: fatal_unless_recovered
    says: k3s exited because the server's port is not serving k3s
    anchors: ["failed to get CA certs", "CA cert validation failed"]
    pattern: '(level=fatal|FATA\[).*(failed to get CA certs|CA cert validation failed).*(EOF|connection reset by peer|broken pipe|: 50[0-9] |: 40[0-9] )'
    unless: 'x509'
    examples:
      - 'level=fatal msg="Error: preparing server: failed to validate token: failed to get CA certs: Get \"https://192.168.1.160:6443/cacerts\": EOF"'
  - name: etcd-join-waits
    meaning: symptom
    says: the server's etcd did not answer the joining node
    anchors: ["Retrying etcd cluster join", "Waiting to retrieve etcd cluster member list"]
    pattern: 'Retrying etcd cluster join: .*timed out|Waiting to retrieve etcd cluster member list: '
    counts: {at_least: 3, within_s: 900, lasting_s: 120}
    examples: ['level=info msg="Retrying etcd cluster join: MemberAdd request timed out"']
rules:
  - name: etcd does not answer
    shows: symptom
    possibilities: [NOT-READY-YET, FIREWALL, FM-1]
    all: [[etcd-join-waits]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: low
    because: the joining node waited minutes for the cluster's etcd, which has no quorum or cannot be reached on port 2379
  - name: open and not serving
    shows: symptom
    possibilities: [NOT-READY-YET, PORT-IN-USE]
    all: [[join-cut, join-cut-fatal]]
    none: [{sign: server-answers, when: any, scope: lab}]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: the connection was accepted, then closed or answered with an error, so the network is fine; the port belongs to another program, or to a proxy without a k3s server behind it
  - name: the balancer reaches no server
    shows: symptom
    possibilities: [NOT-READY-YET, NAME-RESOLUTION, FIREWALL]
    all: [[balancer-cuts]]
    none: [{sign: server-answers, when: any, scope: lab}]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: an agent connects through its own load balancer, which closes the connection if it cannot reach a server, and does not say why
  - name: refused and never up
    all: [[join-refused]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: the connection was refused, so the machine is reachable but the server process is not running
looks_like: [FM-4]
check: "`k3s kubectl get --raw /readyz` fails on the server too; its journal then has the cause"
remedy:
  - read the server's journal around the time of the lines above
  - "if the server came up later, start the joining node after it"
  - "let systemd restart the joining node (Restart=always)"
remedy_if:
  - sign: join-cut
    remedy: &not_k3s
      - "check what answers at the server's address (`curl -vk https://SERVER:6443/cacerts`): a load balancer needs a running server behind it, and a proxy must be bypassed (NO_PROXY)"
      - "read the server's journal around the time of the lines above"
  - sign: balancer-cuts
    remedy: *not_k3s
  - sign: join-cut-fatal
    remedy: *not_k3s
