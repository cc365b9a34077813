id: ADDRESS-CHANGED
kind: look-alike
name: a node's address changed
summary: >-
  etcd has this member registered under an address that the node no longer has: its lease changed, another NIC was chosen
  (Vagrant's 10.0.2.15), or the machine moved. A server's address cannot change without updating etcd.
class: state
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: not-a-member
    meaning: fatal_unless_recovered
    says: etcd's member list does not include this node at this address
    anchors: ["not a member of the etcd cluster"]
    pattern: 'server is (a )?not a member of the etcd cluster'
    unless: 'grep|echo '
    examples:
      - 'time="2023-07-14T20:00:32Z" level=info msg="Failed to test data store connection: this server is a not a member of the etcd cluster. Found [s1-1568b3af=https://10.0.2.15:2380], expect: s1-1568b3af=https://172.28.128.24:2380"'
      - 'INFO[0103] Failed to test data store connection: this server is a not a member of the etcd cluster. Found [focal-95aeb14b=https://10.0.0.100:2380], expect: focal-95aeb14b=10.0.0.101'
  - name: address-not-here
    meaning: fatal_unless_recovered
    says: the listen address is not on this machine
    anchors: ["annot assign requested address", "nitial-advertise-peer-urls", "nitial-cluster must include", "network interfaces"]
    pattern: '(listen|bind).*cannot assign requested address|--?initial-cluster (has|must include) .*initial-advertise-peer-urls|to match --initial-cluster=|node IP: \S+ not found in the host.s network interfaces'
    unless: 'grep|echo |connect: cannot'
    examples:
      - 'etcd[2125]: listen tcp 192.168.255.10:2380: bind: cannot assign requested address'
      - 'E1121 02:40:00.1 1 kubelet_node_status.go:92] "Unable to register node with API server" err="node IP: \"10.0.0.5\" not found in the host''s network interfaces"'
      - '{"level":"fatal","ts":"2026-11-21T02:44:00.1Z","caller":"etcdmain/etcd.go:204","msg":"discovery failed","error":"--initial-cluster has s1=https://10.0.0.5:2380 but missing from --initial-advertise-peer-urls=https://10.0.0.9:2380"}'
  - name: node-address-gone
    meaning: fatal_unless_recovered
    says: no interface has the address that is on record for this node
    anchors: ["interface with specified node ip"]
    pattern: 'failed to find interface with specified node ip'
    unless: 'grep|echo '
    examples:
      - 'level=fatal msg="Failed to start networking: unable to initialize network policy controller: error getting node subnet: failed to find interface with specified node ip"'
  - name: member-behind-nat
    meaning: fatal_unless_recovered
    says: a server is registered in etcd under its NAT address, which other machines cannot reach
    anchors: ["10.0.2.15:2380"]
    pattern: '(failed to get|could not get) cluster response.*//10\.0\.2\.15:2380|dial tcp 10\.0\.2\.15:2380'
    unless: 'grep|echo '
    examples:
      - '{"level":"warn","ts":"2026-11-16T20:35:43.401738Z","caller":"etcdserver/cluster_util.go:79","msg":"failed to get cluster response","address":"https://10.0.2.15:2380/members","error":"dial tcp 10.0.2.15:2380: connect: connection refused"}'
rules:
  - name: server registered under its NAT address
    all: [[member-behind-nat]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: VirtualBox assigns 10.0.2.15 to the first interface of every machine; `node-ip` must be the address of the other one
  - name: not a member at this address
    all: [[not-a-member]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: the line shows both the addresses registered in etcd and this node's address
  - name: address not on this machine
    shows: symptom
    all: [[address-not-here]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the listen address is not assigned to any interface, so it is outdated or belongs to another machine
  - name: address on record is on no interface
    shows: symptom
    all: [[node-address-gone]]
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: the address of the Node object is outdated, or its interface is not up yet
explains: [NOT-READY-YET, FM-1, ETCD-MEMBERSHIP, TLS-TRUST, API-SERVICE-503]
looks_like: [FM-1, FM-3]
check: "`ip -br addr` lacks the address in the line, or else the one in the Node object; then restore it, or correct `node-ip`"
remedy:
  - "compare the address after `expect:` with `Found [...]` and `ip -br addr`, then restore the node's old address, or set node-ip in /etc/rancher/k3s/config.yaml"
  - "to keep the new address, back up the node's server/db first; on a single server, run `k3s server --cluster-reset` (RKE2: `rke2 server --cluster-reset`); with several servers, delete the node from the cluster, remove server/db under /var/lib/rancher/k3s, and rejoin it"
  - "to prevent this, use a DHCP reservation or a static address"
remedy_if:
  - sign: member-behind-nat
    remedy:
      - "set node-ip (and flannel-iface) on every server to the interface that the machines share"
      - "then back up the first server's server/db, and run `k3s server --cluster-reset` there"
  - sign: not-a-member
    pattern: 'Found \[(\S+=https://[0-9.]+:[0-9]+ ?)+\], expect: \S+=(https://\[)?[0-9a-f]*:[0-9a-f]*:'
    name: the node picked an IPv6 address, but etcd uses IPv4
    summary: &other_family >-
      etcd knows its members by addresses of one family, and k3s has picked one of the other for this node. The node
      may well have both.
    remedy:
      - "set node-ip in /etc/rancher/k3s/config.yaml to the node's IPv4 address, which `Found [...]` lists for a member, and restart k3s; with dual stack, list that address first"
  - sign: not-a-member
    pattern: 'Found \[(\S+=https://\[[0-9a-f:]+\]:[0-9]+ ?)+\], expect: \S+=(https://)?[0-9]+\.[0-9]+\.'
    name: the node picked an IPv4 address, but etcd uses IPv6
    summary: *other_family
    remedy:
      - "set node-ip in /etc/rancher/k3s/config.yaml to the node's IPv6 address, which `Found [...]` lists for a member, and restart k3s; with dual stack, list that address first"
  - sign: node-address-gone
    remedy:
      - "if the address has changed for good, set node-ip to the new one, and start k3s once with `disable-network-policy: true`, so that the kubelet can update the Node object"
  - sign: address-not-here
    pattern: '(listen tcp |node IP: \W*)(?P<address>[0-9]+(\.[0-9]+){3})'
    remedy:
      - "{address} is not assigned to this machine: compare it with `ip -br addr`, then restore it or correct the configuration (node-ip, or etcd's listen URLs); if it is assigned late, start the unit after network-online.target"
prevention:
  - addresses come from the plan, as static addresses or DHCP reservations, and are checked after boot
references:
  - https://github.com/rancher/rke2/issues/1263
