id: OVERLAY-DEAD
kind: look-alike
name: the overlay between the nodes carries nothing
summary: >-
  Pods do not reach pods or services on other nodes, although the nodes reach each other: VXLAN's UDP port is closed, its checksums are
  damaged by an offload, flannel chose the wrong interface or too large an MTU, or its own interface is gone.
class: configuration
attribution: configuration
signs:
  - name: vxlan-checksum-bad
    meaning: fatal_unless_recovered
    says: the kernel dropped VXLAN packets for their checksum
    anchors: ["bad checksum. From", "bad udp cksum"]
    pattern: 'bad checksum\. From .*:(8472|4789)\b|bad udp cksum .*(OTV|VXLAN|8472|4789)|(\.otv|\.8472|\.4789|8472|4789):? .{0,40}bad udp cksum'
    examples:
      - '[ 1423.035722] UDP: bad checksum. From 172.16.9.99:27503 to 172.16.80.252:8472 ulen 75'
      - '    node1.40029 > node2.otv: [bad udp cksum 0xa7b8 -> 0x1f23!] OTV, flags [I] (0x08), overlay 0, instance 1'
  - name: flannel-gone
    meaning: fatal_unless_recovered
    says: "device flannel.1 does not exist any more: flannel has lost its interface"
    anchors: [" does not exist", "AddFDB failed", "AddARP failed", "AddL2 failed", "Cannot find device"]
    pattern: 'Device .?flannel\S* does not exist|Cannot find device .?flannel|(AddFDB|AddARP|AddL2) failed: no such device'
    examples:
      - 'Device "flannel.1" does not exist.'
      - 'E1219 13:31:48.432829    1127 vxlan_network.go:140] AddARP failed: no such device'
    not_examples: ['Device "eth7" does not exist.']
  - name: pod-address-timeout
    meaning: symptom
    says: an address of a pod or service did not answer
    anchors: ["i/o timeout", "onnection timed out", "Client.Timeout", "context deadline exceeded", "o route to host", "error dialing backend"]
    pattern: '\b10\.(4[23]|244|233|96)\.[0-9]{1,3}\.[0-9]{1,3}(:[0-9]+)?\b.*(i/o timeout|[Cc]onnection timed out|Client\.Timeout|context deadline exceeded|[Nn]o route to host)|failed calling webhook.*\.svc[:/].*(context deadline exceeded|i/o timeout|Client\.Timeout)'
    unless: 'grep|echo |:(2379|2380|6443|9345)\b'
    examples:
      - '[ERROR] plugin/errors: 2 395562.819602. HINFO: read udp 10.42.1.5:47168->10.43.0.10:53: i/o timeout'
      - 'plugin/kubernetes: Get "https://10.43.0.1:443/version?timeout=32s": dial tcp 10.43.0.1:443: i/o timeout'
      - 'Error from server (InternalError): Internal error occurred: failed calling webhook "webhook.cert-manager.io": Post "https://cert-manager-webhook.cert-manager.svc:443/mutate?timeout=10s": context deadline exceeded'
  - name: pod-address-timeouts
    meaning: symptom
    says: addresses of pods or services did not answer, again and again
    anchors: ["i/o timeout", "onnection timed out", "Client.Timeout", "context deadline exceeded", "o route to host"]
    pattern: '\b10\.(4[23]|244|233|96)\.[0-9]{1,3}\.[0-9]{1,3}(:[0-9]+)?\b.*(i/o timeout|[Cc]onnection timed out|Client\.Timeout|context deadline exceeded|[Nn]o route to host)|failed calling webhook.*\.svc[:/].*(context deadline exceeded|i/o timeout|Client\.Timeout)'
    unless: 'grep|echo |:(2379|2380|6443|9345)\b'
    counts: {at_least: 2, within_s: 900}
  - name: pod-ping-target
    meaning: neutral
    says: a pod's address was pinged
    anchors: ["ping statistics"]
    pattern: '--- 10\.(42|244|233)\.[0-9.]+ ping statistics ---'
    examples: ['--- 10.42.1.0 ping statistics ---']
  - name: ping-lost-all
    meaning: symptom
    says: no ping was answered
    anchors: ["100% packet loss"]
    pattern: '100% packet loss'
    examples: ['3 packets transmitted, 0 received, 100% packet loss, time 2031ms']
rules:
  - name: flannel's interface is gone
    all: [[flannel-gone]]
    unless_recovered_by: [k3s-up, vm-test-passed]
    confidence: high
    because: "device flannel.1 does not exist any more; flannel creates it when k3s starts, and only then"
  - name: checksums damaged
    all: [[vxlan-checksum-bad]]
    unless_recovered_by: [vm-test-passed]
    scope: lab
    confidence: high
    because: the overlay's packets came with a wrong checksum and were dropped; an offload of the NIC or of the VXLAN device caused it
  - name: pods do not answer
    all: [[pod-address-timeouts]]
    unless_recovered_by: [pods-run, vm-test-passed]
    last_resort: true
    confidence: medium
    because: several connections to pod or service addresses timed out while none of the nodes says that it is down
  - name: pings to pods are lost
    all: [[pod-ping-target], [ping-lost-all]]
    ordered: true
    within_s: 30
    unless_recovered_by: [vm-test-passed]
    confidence: medium
    because: pings to an address of the overlay were all lost
explains: [API-SERVICE-503, IMAGE-PULL, MTU-OFFLOAD]
looks_like: [NET-VLAN, FM-4]
remedy_if:
  - sign: flannel-gone
    remedy:
      - "start k3s again on that node (`systemctl restart k3s`, on agents k3s-agent): flannel creates its interface only then"
      - "see what removed it: a restart of the network (ifdown, `systemctl restart networking`, netplan apply), or a NetworkManager that manages flannel.1 and cni0; tell it to leave them alone, or restart k3s after it"
remedy:
  - "on two nodes: ping the other's flannel.1 address, and watch `tcpdump -ni any udp port 8472` on both: sent and not received is a firewall (open UDP 8472; RKE2 with cilium or calico: 8472 or 4789) or a hypervisor that keeps that port to itself"
  - "received and dropped is a checksum: `ethtool -K flannel.1 tx-checksum-ip-generic off`, and where that helps persist it with a udev rule, or use a newer kernel"
  - "see which address flannel chose: `kubectl get node -o yaml | grep flannel.alpha`; name the right interface with --flannel-iface; on one node only, firewalld or a reset of iptables is the usual reason"
prevention:
  - k3s is given the cluster network's interface for flannel and its address as node-ip
references:
  - https://github.com/flannel-io/flannel/issues/1279
  - https://github.com/k3s-io/k3s/issues/1719
