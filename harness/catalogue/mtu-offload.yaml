id: MTU-OFFLOAD
kind: look-alike
name: MTU or checksum offload on virtio
summary: >-
  Small packets get through but large ones do not: the MTU of the overlay, VPN, VLAN or bond is too large for the path, or a
  virtual NIC delivers packets with incomplete checksum or segmentation offload.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: packet-too-large
    meaning: fatal_unless_recovered
    says: a packet was too large for the path
    anchors: ["essage too long", "rag needed", "ragmentation needed", "need to frag", "acket too big", "eeds to be fragmented but DF"]
    pattern: '(local error: |sendmsg: |sendto: )?[Mm]essage too long|[Ff]rag(mentation)? needed( and DF set)?|need to frag|[Pp]acket too big|needs to be fragmented but DF'
    unless: 'grep|echo |[Cc]ommit message|maximum|PMTU discovery'
    examples:
      - 'ping: local error: message too long, mtu=1450'
      - 'From 10.81.0.1 icmp_seq=1 Frag needed and DF set (mtu = 1420)'
      - 'IP 10.81.0.1 > 10.81.0.12: ICMP 10.81.0.10 unreachable - need to frag (mtu 1420), length 556'
  - name: offload-broken
    meaning: fatal_unless_recovered
    says: the kernel received packets with incomplete checksum or segmentation offload
    anchors: ["hw csum failure", "bad gso", "skb_warn_bad_offload", "bad offload", "tx-checksumming", "incorrect checksum"]
    pattern: 'hw csum failure|bad gso: type|skb_warn_bad_offload'
    examples:
      - 'eth1: hw csum failure'
      - 'net eth1: bad gso: type: 1, size: 1448'
  # A handshake needs the first full-size packets of a connection.
  - name: handshake-stalled
    meaning: symptom
    says: a connection was established, and then stalled
    anchors: ["handshake timeout", "handshake timed out", "handshake operation timed out", "SSL connection timeout", "authentication handshake failed", "TLS handshake error", "while reading body", "with 0 out of 0 bytes received"]
    pattern: '(TLS|SSL|tls) handshake (timeout|timed out)|handshake operation timed out|SSL connection timeout|authentication handshake failed: (context deadline|.*i/o timeout)|TLS handshake error from .*i/o timeout|Client\.Timeout .*while reading body|timed out after .* with 0 out of 0 bytes received'
    unless: 'https://(localhost|127\.0\.0\.1:(6443|[0-9]{5}))|error from 127\.'
    examples:
      - 'Unable to connect to the server: net/http: TLS handshake timeout'
      - 'curl: (28) SSL connection timeout'
    not_examples: ['Get "https://127.0.0.1:6443/readyz": net/http: TLS handshake timeout']
  # Overlay and container interfaces are meant to have a smaller MTU than the link below them.
  - name: link-mtu
    meaning: neutral
    says: the MTU of a link
    anchors: &mtu ["mtu ", "mtu:", "mtu=", "MTU ", "MTU:", "MTU="]
    pattern: '\b(mtu|MTU)[ :=]+(is )?(?P<value>[0-9]{4})\b'
    unless: '[Ff]lannel|FLANNEL|cni|cali|cilium|lxc|veth|vxlan|genev|weave|ovn|tunl|@if[0-9]|@NONE|docker|br-|virbr|kube-|dummy|NO-CARRIER|state DOWN|link set|frag|too long|too big'
    examples:
      - '2: ens3: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 9000 qdisc fq_codel state UP'
      - 'eth0: flags=4163<UP,BROADCAST,RUNNING,MULTICAST>  mtu 1500'
      - '/sys/class/net/eth0/mtu:1450'
    not_examples:
      - '1: lo: <LOOPBACK,UP,LOWER_UP> mtu 65536 qdisc noqueue state UNKNOWN'
      - '4: flannel.1: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1450 qdisc noqueue state UNKNOWN'
  - name: overlay-mtu
    meaning: neutral
    says: the MTU of the overlay
    anchors: *mtu
    pattern: '((flannel\.1|vxlan\.calico|cilium_vxlan): .* mtu |FLANNEL_MTU=)(?P<value>[0-9]{4})\b'
    examples: ['FLANNEL_MTU=8950']
  - name: link-mtu-small
    meaning: neutral
    says: a link has a smaller MTU than usual
    anchors: *mtu
    pattern: '\b(eth|en[a-z]|bond|wg|tun|tailscale)[0-9][\w.]*(@[a-h]\w+)?: .*\bmtu 1[0-4][0-9]{2}\b'
    examples: ['2: ens3: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1400 qdisc fq_codel state UP']
    not_examples: ['2: eth0@if9: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1450 qdisc noqueue state UP']
  - name: container-mtu-full
    meaning: neutral
    says: a container network is set up for a link with an MTU of 1500
    anchors: *mtu
    pattern: '(docker0|cni0|br-\w+|eth0@if[0-9]+): .*\bmtu 1500\b|((flannel\.1|vxlan\.calico|cilium_vxlan): .* mtu |FLANNEL_MTU=)(1450|1500)\b'
    unless: 'NO-CARRIER'
    examples: ['3: docker0: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1500 qdisc noqueue state UP']
rules:
  - name: offload
    all: [[offload-broken]]
    unless_recovered_by: [vm-test-passed]
    last_resort: true
    confidence: medium
    because: the kernel reports which NIC had invalid offload data
  - name: packets too large
    all: [[packet-too-large]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, pods-run, vm-test-passed]
    last_resort: true
    confidence: medium
    because: a packet was rejected as too large, and there is no sign that the path worked afterwards
  - name: links with different MTUs
    all: [[handshake-stalled], [link-mtu]]
    values_differ: true
    scope: lab
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: connections open but their handshakes, which need full-size packets, time out, and the MTUs in the log differ
  - name: overlays with different MTUs
    all: [[handshake-stalled], [overlay-mtu]]
    values_differ: true
    scope: lab
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: connections open but their handshakes time out, and the overlay's MTU differs between nodes
  - name: containers with a larger MTU than their link
    all: [[handshake-stalled], [link-mtu-small], [container-mtu-full]]
    scope: lab
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: connections open but their handshakes time out, and containers send larger packets than a link carries
  - name: handshakes too large
    all: [[handshake-stalled], [packet-too-large]]
    scope: lab
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: connections open but their handshakes time out, and large packets were rejected
explains: [NOT-READY-YET, FM-4, IMAGE-PULL, DOWNLOAD-FAILED, API-SERVICE-503, RUNNER-LOST]
looks_like: [FM-4, OVERLAY-DEAD]
check: "small pings get through, but not those that fill the link's MTU (`ping -M do -s 1472` for 1500)"
remedy:
  - "find the path MTU between the nodes: try `ping -M do -s 1472 OTHER` (MTU 1500), then 1372, 1322 …; VXLAN adds 50 bytes, WireGuard 60 to 80, a VLAN tag 4"
  - "set that MTU on the nodes' interfaces before k3s (RKE2) starts; flannel subtracts 50 automatically, while Calico and Cilium have their own MTU settings"
  - "on a virtio NIC, try `ethtool -K eth1 tx off gso off gro off`; if that helps, upgrade the kernel or disable the NIC's csum and gso features in the hypervisor (QEMU: csum=off,gso=off)"
remedy_if:
  - sign: container-mtu-full
    name: "containers have a larger MTU than their link"
    summary: "Small packets such as pings and TCP handshakes get through, but full-size ones are dropped on the way."
    remedy:
      - "lower the MTU of the container network to that of the link, less 50 bytes for VXLAN (Docker: `mtu` in daemon.json; flannel derives it from --flannel-iface when k3s starts; Calico and Cilium have their own settings), then recreate the containers"
      - "find the largest packet that gets through: `ping -M do -s 1472 OTHER` tests an MTU of 1500, `-s 8972` one of 9000"
  - sign: link-mtu
    name: "the MTUs on a path differ"
    summary: "Small packets such as pings and TCP handshakes get through, but full-size ones are dropped on the way."
    remedy: &same_mtu
      - "give the nodes' interfaces, and the bridges and switch ports between them, the same MTU (`ip link set DEV mtu N`, and in the network configuration), then restart k3s or the CNI's pods"
      - "find the largest packet that gets through: `ping -M do -s 1472 OTHER` tests an MTU of 1500, `-s 8972` one of 9000"
  - sign: overlay-mtu
    name: "the MTUs on a path differ"
    summary: "Small packets such as pings and TCP handshakes get through, but full-size ones are dropped on the way."
    remedy: *same_mtu
  - sign: offload-broken
    pattern: '(?P<interface>[\w.-]+): (hw csum|bad gso)'
    name: "checksum or segmentation offload is broken on {interface}"
    remedy:
      - "try `ethtool -K {interface} tx off gso off gro off`; if that helps, upgrade the kernel or disable the NIC's csum and gso features in the hypervisor (QEMU: csum=off,gso=off)"
  - sign: packet-too-large
    pattern: 'mtu\W{1,3}(?P<mtu>[0-9]{3,4})\b'
    name: "packets are larger than the path's MTU of {mtu}"
    summary: "Small packets such as pings and TCP handshakes get through, but full-size ones are dropped on the way."
    remedy:
      - "the path carries at most {mtu} bytes: set that MTU on the nodes' interfaces before k3s (RKE2) starts; flannel subtracts 50 automatically, while Calico and Cilium have their own MTU settings"
prevention:
  - all lab links carry 1500 bytes plus a VLAN tag, and guests ignore the MTU from DHCP
references:
  - https://docs.k3s.io/networking/basic-network-options
