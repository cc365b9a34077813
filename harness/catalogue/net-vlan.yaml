id: NET-VLAN
kind: look-alike
name: network configuration (a VLAN or bond does not carry the traffic)
summary: >-
  There is no path from the joining node to the server. Usually no host on the link answers for its address: the switch ports in
  between do not carry the VLAN, or the two ends of a bond use different links. A firewall that rejects connections looks the
  same.
class: configuration
attribution: configuration
worst_effect: k3s-exits
deliberate_cause: any-node
phases: [network, prewarm, join, settle, verify]
signs:
  - name: join-no-route
    meaning: fatal_unless_recovered
    says: there is no route to the server
    anchors: ["o route to host", "etwork is unreachable"]
    pattern: '(failed to get CA certs|CA cert validation failed|/cacerts|prewarm|pre-warm|(:|port )(6443|9345|2379|2380)\b).*([Nn]o route to host|[Nn]etwork is unreachable)'
    # etcd keeps looking for a member that is switched off.
    unless: '10\.4[23]\.[0-9]+\.[0-9]+:|prober detected|health check for peer'
    examples:
      - 'time="2026-11-21T02:44:00Z" level=fatal msg="starting kubernetes: preparing server: failed to get CA certs: Get \"https://192.168.200.1:6443/cacerts\": dial tcp 192.168.200.1:6443: connect: no route to host"'
      - 'curl: (7) Failed to connect to 192.168.200.1 port 6443 after 3066 ms: No route to host'
    not_examples:
      - 'dial tcp 10.43.0.1:443: connect: no route to host'
  - name: join-no-route-fatal
    meaning: fatal_unless_recovered
    says: the joining node has no route to the server
    anchors: ["o route to host", "etwork is unreachable"]
    pattern: '(level=fatal|^FATA\[|failed to get CA certs|CA cert validation failed|TCP and TLS to).*(:|port )(6443|9345)\b.*([Nn]o route to host|[Nn]etwork is unreachable)'
    unless: '10\.4[23]\.[0-9]+\.[0-9]+:'
    examples:
      - 'time="2026-11-21T02:44:00Z" level=error msg="failed to get CA certs: Get \"https://192.168.200.1:6443/cacerts\": dial tcp 192.168.200.1:6443: connect: no route to host"'
  - name: host-unreachable
    meaning: symptom
    at_startup: true
    says: the host cannot be reached on the link
    anchors: ["Destination Host Unreachable"]
    pattern: 'Destination Host Unreachable'
    counts: {at_least: 3, within_s: 60}
    examples: ['From 192.168.200.2 icmp_seq=1 Destination Host Unreachable']
  - name: neighbour-failed
    meaning: symptom
    says: no host answers for an address on the link
    anchors: [" FAILED", " INCOMPLETE"]
    pattern: '^([0-9]{1,3}\.){3}[0-9]{1,3} dev \S+ .*(FAILED|INCOMPLETE)$'
    examples: ['192.168.200.1 dev bond0.200 FAILED', '192.168.200.1 dev eth1 INCOMPLETE']
  - name: prewarm-unreachable
    meaning: fatal
    says: the harness found no path from the joining node to the server
    anchors: ["prewarm: ", "pre-warm"]
    pattern: '(prewarm|pre-warm)\b.*([Nn]o route|[Uu]nreachable|no answer to ARP|neighbour .*FAILED)'
    # Kubernetes logs the names of pods and containers.
    unless: '\.go:[0-9]+\] '
    examples: ['prewarm: server-2 to 192.168.200.1:6443: no route to host']
    not_examples:
      - 'E1121 02:44:00.101010     811 pod_workers.go:1324] "Error syncing pod, skipping" err="failed to \"StartContainer\" for \"pre-warm\" with ErrImagePull: \"dial tcp 192.0.2.1:443: connect: network is unreachable\"" pod="default/images"'
  - name: path-not-carried
    meaning: fatal
    says: TCP connections fail on a planned path between two nodes
    anchors: [" does not reach "]
    pattern: '\S+ does not reach \S+ on network \S+ \((VLAN [0-9]+|untagged), '
    examples:
      - 'server-2 does not reach server-1 on network cluster (VLAN 201, 192.168.200.1 via eth1.201)'
  - name: peer-no-route
    meaning: symptom
    says: there is no route to an etcd peer
    anchors: ["o route to host", "etwork is unreachable"]
    pattern: '(prober detected unhealthy status|health check for peer).*([Nn]o route to host|[Nn]etwork is unreachable)'
    examples:
      - '{"level":"warn","ts":"2026-11-21T02:44:00Z","caller":"rafthttp/probing_status.go:68","msg":"prober detected unhealthy status","round-tripper-name":"ROUND_TRIPPER_RAFT_MESSAGE","remote-peer-id":"a1","rtt":"0s","error":"dial tcp 10.0.0.12:2380: connect: no route to host"}'
rules:
  - name: planned path not carried
    all: [[path-not-carried]]
    ends_wait: at-once
    confidence: high
    because: both ends have their addresses but cannot establish a TCP connection, even before k3s is started
  - name: joiner without a route
    shows: symptom
    possibilities: [NET-VLAN, FIREWALL, LINK-DOWN]
    all: [[join-no-route-fatal]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    ends_wait: after-allowance
    allowance_s: 20
    confidence: medium
    because: there was no route to the server; no host answered for its address, or a firewall rejected the connection
  - name: joiner without a neighbour
    all: [[join-no-route, join-no-route-fatal], [host-unreachable, neighbour-failed]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    within_s: 600
    confidence: high
    because: there was no route to the server, and no host on the link answers for its address
  - name: no route to a server
    shows: symptom
    possibilities: [NET-VLAN, FIREWALL, LINK-DOWN]
    all: [[join-no-route]]
    none: [{sign: members-unhealthy, when: any, scope: lab}]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: there was no route to a server; no host answered for its address, or a firewall rejected the connection
  - name: no leader and no route to a peer
    shows: symptom
    possibilities: [NET-VLAN, FIREWALL, LINK-DOWN]
    all: [[elections-many], [peer-no-route]]
    within_s: 300
    unless_recovered_by: [leader-elected, k3s-up]
    confidence: medium
    because: no leader was elected, and there is no route to a peer; its machine is off, or the network between them does not carry the traffic
  - name: prewarm found no path
    all: [[prewarm-unreachable]]
    ends_wait: at-once
    confidence: high
    because: pre-warming this path got no response on the link
  - name: ping found no path
    shows: symptom
    possibilities: [NET-VLAN, FIREWALL, LINK-DOWN]
    all: [[host-unreachable]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    last_resort: true
    confidence: medium
    because: pings got no response on the link
explains: [FM-4, FM-1, NOT-READY-YET, ETCD-MEMBERSHIP]
looks_like: [FM-4]
check: "`ip neigh` shows FAILED for the other machine although it is running; then compare the VLANs of the switch ports"
remedy:
  - compare the tagged and untagged VLANs of the switch ports with those of the nodes
  - "on the nodes, check `ip -d link`, `ip neigh` (FAILED means no ARP reply), and the active member at both ends in /proc/net/bonding"
remedy_if:
  - sign: join-no-route
    pattern: '[Nn]etwork is unreachable'
    remedy:
      - "this node has no route to the server's network: check `ip -br addr` and `ip route` on it"
  - sign: peer-no-route
    pattern: 'dial tcp (?P<address>[0-9.]+):'
    remedy:
      - "check that the server at {address} is running; if it is, compare the VLANs of its switch port with those of this node"
  - sign: host-unreachable
    summary: >-
      No host on the link answers for an address: the switch ports in between do not carry the VLAN, the two ends of a bond use
      different links, or a filter drops the frames.
    remedy:
      - compare the tagged and untagged VLANs of the switch ports with those of the nodes, and check what filters frames on the nodes
      - "on the nodes, check `ip -d link`, `ip neigh` (FAILED means no ARP reply), and the active member at both ends in /proc/net/bonding"
remedy_in_run:
  - compare the VLANs of the switch ports with the plan (`vlan/print`, `port/print` on the switch); a VDE switch drops tagged frames on ports that are not members of the VLAN
prevention:
  - the network phase configures the VLANs of every switch port and reads them back
