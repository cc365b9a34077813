id: NO-LEASE
kind: look-alike
name: no DHCP lease
summary: >-
  A node requested an address by DHCP and did not get one: its DISCOVER does not reach the server (a broken VLAN or bond), the
  server has no reservation for its MAC, or the reply is lost.
class: configuration
attribution: configuration
worst_effect: machine-fails
phases: [network, join, verify]
signs:
  - name: lease-not-granted
    meaning: fatal
    says: a node was not granted the address reserved for it
    anchors: ["got no lease on network"]
    pattern: '\S+ got no lease on network \S+: '
    examples:
      - 'server-2 got no lease on network cluster: its DISCOVER was never seen on switch access port 3'
      - 'server-2 got no lease on network cluster: 192.168.1.2 was offered to its 4 DISCOVERs and never requested'
  - name: client-gave-up
    meaning: fatal_unless_recovered
    says: a DHCP client gave up
    anchors: ["No DHCPOFFERS received", "no lease, failing", "no lease, forking to background"]
    pattern: 'No DHCPOFFERS received|udhcpc.*: no lease, (failing|forking to background)'
    examples:
      - 'dhclient[412]: No DHCPOFFERS received.'
      - 'udhcpc: no lease, failing'
    not_examples:
      - 'udhcpc: lease of 192.168.1.2 obtained from 192.168.1.254, lease time 86400'
rules:
  - name: lease not granted
    all: [[lease-not-granted]]
    ends_wait: at-once
    confidence: high
    because: the DHCP server was running but did not grant the node's address, and k3s had not started yet
  - name: DHCP client without a server
    all: [[client-gave-up]]
    unless_recovered_by: [k3s-up, node-ready]
    confidence: medium
    because: a DHCP client got no offer, and k3s did not come up afterwards
explains: [NET-VLAN, NOT-READY-YET]
looks_like: [FM-4]
check: "the DHCP server's log, or `tcpdump -eni IF port 67`, shows no lease for the machine's MAC"
remedy:
  - "check whether the node's DISCOVER reaches the DHCP server (`tcpdump -eni IF port 67`, or its log); if not, it was lost on a VLAN, bond or bridge in between"
  - if it arrives but gets no reply, either the MAC has no reservation or the address pool is exhausted
remedy_in_run:
  - "`dhcp.log` in the run folder lists every DHCP message that reached the server; if none is from this node, compare its VLAN and switch port with the plan"
  - if a message was ignored for lack of a reservation, the NIC's MAC differs from the plan
prevention:
  - lab addresses are reserved by MAC, and the network phase waits for every lease before k3s starts
