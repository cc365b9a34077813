id: MTU-OFFLOAD
kind: look-alike
name: MTU or checksum offload on virtio
summary: >-
  Small packets get through but large ones do not: the MTU of the overlay, VPN, VLAN or bond is too large for the path, or a
  virtual NIC delivers packets with incomplete checksum or segmentation offload.
class: configuration
attribution: configuration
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
explains: [NOT-READY-YET]
looks_like: [FM-4, OVERLAY-DEAD]
remedy:
  - "find the path MTU between the nodes: try `ping -M do -s 1472 OTHER` (MTU 1500), then 1372, 1322 …; VXLAN adds 50 bytes, WireGuard 60 to 80, a VLAN tag 4"
  - "set that MTU on the nodes' interfaces before k3s or RKE2 starts; flannel subtracts 50 automatically, while Calico and Cilium have their own MTU settings"
  - "on a virtio NIC, try `ethtool -K eth1 tx off gso off gro off`; if that helps, upgrade the kernel or disable the NIC's csum and gso features in the hypervisor (QEMU: csum=off,gso=off)"
prevention:
  - all lab links carry 1500 bytes plus a VLAN tag, and guests ignore the MTU from DHCP
references:
  - https://docs.k3s.io/networking/basic-network-options
