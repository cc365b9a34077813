id: OVERLAY-DEAD
kind: look-alike
name: the overlay network is not passing traffic
summary: >-
  The nodes can reach each other, but pods cannot reach pods or services on other nodes: the VXLAN UDP port is blocked, an
  offload corrupts its checksums, flannel chose the wrong interface or too large an MTU, or flannel's own interface is
  missing.
class: configuration
attribution: configuration
worst_effect: pods-fail
signs:
  - name: vxlan-checksum-bad
    meaning: fatal_unless_recovered
    says: the kernel dropped VXLAN packets with bad checksums
    anchors: ["bad checksum. From", "bad udp cksum"]
    pattern: 'bad checksum\. From .*:(8472|4789)\b|bad udp cksum .*(OTV|VXLAN|8472|4789)|(\.otv|\.8472|\.4789|8472|4789):? .{0,40}bad udp cksum'
    examples:
      - '[ 1423.035722] UDP: bad checksum. From 172.16.9.99:27503 to 172.16.80.252:8472 ulen 75'
      - '    node1.40029 > node2.otv: [bad udp cksum 0xa7b8 -> 0x1f23!] OTV, flags [I] (0x08), overlay 0, instance 1'
  - name: flannel-gone
    meaning: fatal_unless_recovered
    says: "flannel has lost its interface: device flannel.1 does not exist"
    anchors: [" does not exist", "AddFDB failed", "AddARP failed", "AddL2 failed", "Cannot find device"]
    pattern: 'Device .?flannel\S* does not exist|Cannot find device .?flannel|(AddFDB|AddARP|AddL2) failed: no such device'
    examples:
      - 'Device "flannel.1" does not exist.'
      - 'E1219 13:31:48.432829    1127 vxlan_network.go:140] AddARP failed: no such device'
    not_examples: ['Device "eth7" does not exist.']
  - name: pod-address-timeout
    meaning: symptom
    says: a pod or service address did not respond
    anchors: ["i/o timeout", "onnection timed out", "Client.Timeout", "context deadline exceeded", "error dialing backend"]
    pattern: '\b10\.(4[23]|244|233|96)\.[0-9]{1,3}\.[0-9]{1,3}(:[0-9]+)?\b.*(i/o timeout|[Cc]onnection timed out|Client\.Timeout|context deadline exceeded)|failed calling webhook.*\.svc[:/].*(context deadline exceeded|i/o timeout|Client\.Timeout)'
    unless: 'grep|echo |:(2379|2380|6443|9345)\b'
    examples:
      - '[ERROR] plugin/errors: 2 395562.819602. HINFO: read udp 10.42.1.5:47168->10.43.0.10:53: i/o timeout'
      - 'plugin/kubernetes: Get "https://10.43.0.1:443/version?timeout=32s": dial tcp 10.43.0.1:443: i/o timeout'
      - 'Error from server (InternalError): Internal error occurred: failed calling webhook "webhook.cert-manager.io": Post "https://cert-manager-webhook.cert-manager.svc:443/mutate?timeout=10s": context deadline exceeded'
  - name: pod-address-timeouts
    meaning: symptom
    at_startup: true
    says: pod or service addresses repeatedly failed to respond
    anchors: ["i/o timeout", "onnection timed out", "Client.Timeout", "context deadline exceeded"]
    pattern: '\b10\.(4[23]|244|233|96)\.[0-9]{1,3}\.[0-9]{1,3}(:[0-9]+)?\b.*(i/o timeout|[Cc]onnection timed out|Client\.Timeout|context deadline exceeded)|failed calling webhook.*\.svc[:/].*(context deadline exceeded|i/o timeout|Client\.Timeout)'
    unless: 'grep|echo |:(2379|2380|6443|9345)\b|[Pp]robe failed'
    counts: {at_least: 2, within_s: 900}
  - name: pod-ping-target
    meaning: neutral
    says: a pod's address was pinged
    anchors: ["ping statistics"]
    pattern: '--- 10\.(42|244|233)\.[0-9.]+ ping statistics ---'
    examples: ['--- 10.42.1.0 ping statistics ---']
  - name: ping-lost-all
    meaning: symptom
    says: no ping got a reply
    anchors: ["100% packet loss"]
    pattern: '100% packet loss'
    examples: ['3 packets transmitted, 0 received, 100% packet loss, time 2031ms']
rules:
  - name: flannel's interface is gone
    all: [[flannel-gone]]
    unless_recovered_by: [k3s-up, vm-test-passed]
    confidence: high
    because: "device flannel.1 does not exist any more, and flannel creates it only when k3s starts"
  - name: checksums damaged
    all: [[vxlan-checksum-bad]]
    unless_recovered_by: [vm-test-passed]
    scope: lab
    confidence: high
    because: overlay packets arrived with bad checksums and were dropped; the cause is an offload on the NIC or the VXLAN device
  - name: pods do not answer
    shows: symptom
    possibilities: [OVERLAY-DEAD, FIREWALL, MTU-OFFLOAD]
    all: [[pod-address-timeouts]]
    none: [{sign: node-not-ready, scope: lab}]
    unless_recovered_by: [pods-run, vm-test-passed]
    last_resort: true
    confidence: medium
    because: several connections to pod or service addresses timed out, although no node was reported as down
  - name: pings to pods are lost
    shows: symptom
    possibilities: [OVERLAY-DEAD, FIREWALL, MTU-OFFLOAD]
    all: [[pod-ping-target], [ping-lost-all]]
    ordered: true
    within_s: 30
    unless_recovered_by: [vm-test-passed]
    confidence: medium
    because: all pings to an overlay address were lost
explains: [API-SERVICE-503, IMAGE-PULL, MTU-OFFLOAD]
looks_like: [NET-VLAN, FM-4]
check: "there are several nodes, and a ping between their flannel.1 addresses is lost; `tcpdump -ni any udp port 8472` shows where"
remedy_if:
  - sign: flannel-gone
    remedy:
      - "restart k3s on that node (`systemctl restart k3s`, or k3s-agent on agents): flannel creates its interface only at startup"
      - "find out what removed it: a network restart (ifdown, `systemctl restart networking`, netplan apply), or NetworkManager managing flannel.1 and cni0; exclude these interfaces, or restart k3s afterwards"
  - sign: vxlan-checksum-bad
    remedy:
      - "try `ethtool -K flannel.1 tx-checksum-ip-generic off` on every node (Calico: vxlan.calico); if that helps, persist it with a udev rule or upgrade the kernel"
remedy:
  - "ping one node's flannel.1 address from another, and watch `tcpdump -ni any udp port 8472` on both: if packets are sent but not received, a firewall blocks UDP 8472 (RKE2 with Cilium or Calico: 8472 or 4789) or the hypervisor reserves that port"
  - "if they are received but dropped, suspect checksums: try `ethtool -K flannel.1 tx-checksum-ip-generic off`, and if that helps, persist it with a udev rule or upgrade the kernel"
  - "check which address flannel chose (`kubectl get node -o yaml | grep flannel.alpha`), and set the right interface with --flannel-iface; if only one node is affected, the usual cause is firewalld or an iptables reset"
prevention:
  - k3s is given the cluster network's interface for flannel, and its address as node-ip
references:
  - https://github.com/flannel-io/flannel/issues/1279
  - https://github.com/k3s-io/k3s/issues/1719
