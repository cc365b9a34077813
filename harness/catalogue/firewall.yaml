id: FIREWALL
kind: look-alike
name: network configuration (a firewall drops or rejects the connection)
summary: >-
  The joining node's connection to the server failed because a firewall dropped or rejected it. Retrying or warming up the link will
  not help.
class: configuration
attribution: configuration
worst_effect: k3s-exits
phases: [prewarm, join, settle, verify]
signs:
  - name: firewall-drop
    meaning: symptom
    says: a firewall dropped or refused a connection to the cluster's ports
    anchors: ["refused connection: IN=", "[UFW BLOCK]", "DROP IN=", "REJECT IN=", "_DROP: IN=", "_REJECT: IN="]
    pattern: '(refused connection: |\[UFW BLOCK\] |(DROP|REJECT):? ?)IN=.*PROTO=TCP.*(DPT=(6443|9345|2379|2380)\b|SPT=[0-9]*$)'
    examples:
      - 'refused connection: IN=eth1 OUT= MAC=52:54:00:12:01:04:52:54:00:12:01:01:08:00 SRC=192.168.1.1 DST=192.168.1.4 LEN=60 TOS=0x00 PREC=0x00 TTL=64 ID=13535 DF PROTO=TCP SPT=40'
      - '[UFW BLOCK] IN=eth0 OUT= MAC=aa SRC=10.0.0.2 DST=10.0.0.1 LEN=60 TOS=0x00 PREC=0x00 TTL=64 ID=1 DF PROTO=TCP SPT=40112 DPT=6443 WINDOW=64240 RES=0x00 SYN URGP=0'
    not_examples:
      - 'refused connection: IN=eth1 OUT= SRC=192.168.1.1 DST=192.168.1.4 LEN=60 PROTO=TCP SPT=40112 DPT=8080 WINDOW=64240'
  - name: port-blocked
    meaning: fatal
    says: a port of the cluster accepts connections from its own node, but not from another one
    sources: [harness]
    anchors: ["a firewall blocks TCP port"]
    pattern: 'a firewall blocks TCP port [0-9]+ '
    examples: ['a firewall blocks TCP port 6443 from server-2 to server-1']
  - name: api-asked
    meaning: neutral
    says: a server's port 6443 was contacted
    anchors: [":6443/", ":9345/"]
    pattern: '(curl|wget|http)\b.*https://(?P<address>[\w.-]+|\[[0-9a-fA-F:]+\]):(6443|9345)/'
    examples: ['root@srv-b:~# curl -ks https://10.1.0.2:6443/ping']
  - name: api-port-open
    meaning: neutral
    says: the server's port 6443 answered
    anchors: ["port [tcp", "(6443) open", "(9345) open"]
    pattern: '(?P<address>[\w.:-]+) (port )?(6443|9345) (port \[tcp\S* succeeded|\(\S+\) open)'
    examples: ['Connection to 10.1.0.2 6443 port [tcp/*] succeeded!']
  # With several members in the list it is unknown which one answered.
  - name: joined-through-api
    meaning: neutral
    says: the joining node reached the server's API
    anchors: ["to etcd cluster"]
    pattern: 'Adding (member )?\S+ to etcd cluster \[[^ \]=]+=https://(?P<address>[\w.-]+|\[[0-9a-fA-F:]+\]):2380\]'
    not_examples: ['level=info msg="Adding member srv-d-2f9c01aa=https://10.1.0.7:2380 to etcd cluster [srv-a-51c0de77=https://10.1.0.2:2380 srv-b-1=https://10.1.0.3:2380]"']
    examples: ['level=info msg="Adding member srv-b-2f9c01aa=https://10.1.0.7:2380 to etcd cluster [srv-a-51c0de77=https://10.1.0.2:2380]"']
  - name: etcd-port-no-route
    meaning: symptom
    says: the server's etcd port cannot be reached
    anchors: ["o route to host", "i/o timeout", "ermission denied", "dministratively prohibited"]
    pattern: '(?P<address>\[[0-9a-fA-F:]+\]|[\w.-]+)(:| port )(2379|2380)\b.{0,40}([Nn]o route to host|i/o timeout|[Pp]ermission denied|[Aa]dministratively prohibited)'
    # Such a connection was established, so the port is open.
    unless: '\b(read|write) tcp '
    examples:
      - 'dial tcp 10.1.0.2:2379: connect: no route to host'
      - 'nc: connect to 10.1.0.2 port 2379 (tcp) failed: No route to host'
    not_examples:
      - 'read tcp 10.1.0.2:2380->10.1.0.7:38990: i/o timeout'
      - 'write tcp 10.1.0.7:58972->10.1.0.2:2380: i/o timeout'
  # A server that is only slow accepts the connection.
  - name: cacerts-dropped-many
    meaning: symptom
    says: requests for the CA certificates repeatedly got no response
    anchors: ["i/o timeout", "connection timed out"]
    pattern: '(failed to get CA certs|CA cert validation failed|/cacerts).*dial tcp \S+ (i/o timeout|connect: connection timed out)'
    counts: {at_least: 8, within_s: 900}
    examples:
      - 'level=error msg="failed to get CA certs: Get \"https://10.0.0.1:6443/cacerts\": dial tcp 10.0.0.1:6443: i/o timeout"'
  - name: cacerts-keep-timing-out
    meaning: symptom
    says: fetching the CA certificates timed out several times
    anchors: ["failed to get CA certs", "CA cert validation failed"]
    pattern: '(failed to get CA certs|CA cert validation failed).*(deadline exceeded|[Tt]imeout|timed out)'
    counts: {at_least: 3, within_s: 900, lasting_s: 40}
  - name: pod-address-rejected
    meaning: symptom
    at_startup: true
    says: connections to pod or service addresses were repeatedly rejected
    anchors: ["o route to host"]
    pattern: '\b10\.(4[23]|244|233|96)\.[0-9]{1,3}\.[0-9]{1,3}(:[0-9]+)?\b.*[Nn]o route to host'
    unless: 'grep|echo |:(2379|2380|6443|9345)\b|[Pp]robe failed'
    counts: {at_least: 2, within_s: 900}
    examples: ['failed to list *v1.Service: dial tcp 10.43.0.1:443: connect: no route to host']
rules:
  - name: pods are rejected
    worst_effect: pods-fail
    shows: symptom
    possibilities: [FIREWALL, NO-NETFILTER]
    all: [[pod-address-rejected]]
    none: [{sign: node-not-ready, scope: lab}]
    unless_recovered_by: [pods-run, vm-test-passed]
    last_resort: true
    confidence: medium
    because: "`no route to host` is what a firewall's REJECT rule causes, but so does an address whose pod is gone"
  - name: measured
    all: [[port-blocked]]
    measured: true
    confidence: high
    because: the harness tried the port from both nodes, which reach each other
  - name: never answered
    shows: symptom
    possibilities: [FIREWALL, MTU-OFFLOAD, NET-VLAN]
    all: [[cacerts-dropped-many]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: requests for /cacerts got no response for minutes; a path that is only slow at first would have worked by then
  # An agent asks its own load balancer on 127.0.0.1:6444, whose errors say nothing about the server.
  - name: timed out until the end
    shows: symptom
    possibilities: [FIREWALL, MTU-OFFLOAD, FM-4]
    all: [[cacerts-keep-timing-out]]
    none:
      - {sign: cacerts-dropped-many, when: any}
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: requests for /cacerts kept timing out, and none succeeded; a path that is only slow at first would have worked by then
  - name: one port answers, another does not
    all: [[api-port-open, joined-through-api], [etcd-port-no-route]]
    same_address: true
    scope: lab
    within_s: 900
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: the same server responds on 6443 but not on etcd's ports, so it is reachable and those ports are blocked
  - name: one port responds to a probe, another does not
    all: [[api-asked], [server-answers], [etcd-port-no-route]]
    same_address: true
    scope: lab
    within_s: 900
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: the same server responds on 6443 but not on etcd's ports, so it is reachable and those ports are blocked
  - name: dropped, then timed out
    all: [[firewall-drop], [cacerts-timeout, cacerts-timeout-fatal]]
    scope: lab
    within_s: 300
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: high
    because: the server's firewall logged the connections that timed out on the joining node
explains: [FM-4, NOT-READY-YET, NET-VLAN, ETCD-MEMBERSHIP]
looks_like: [FM-4, NET-VLAN]
check: "it works while the node's firewall is stopped (`systemctl stop firewalld`, `ufw disable`); then open the cluster's ports, and trust its pod and service ranges"
remedy:
  - "open the cluster's ports on the servers: 6443, 2379, 2380, 10250 (TCP) and 8472 (UDP)"
remedy_if:
  - sign: etcd-port-no-route
    pattern: '(?P<address>[\w.-]+)(:| port )(2379|2380)\b[^/]{0,40}([Nn]o route|timeout|denied|prohibited)'
    remedy:
      - "open etcd's ports on {address} for the other servers: 2379 and 2380 (TCP); the nodes also need 10250 (TCP) and 8472 (UDP)"
