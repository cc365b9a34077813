id: NO-DEFAULT-ROUTE
kind: look-alike
name: no default route, or no interface for flannel
summary: >-
  k3s (RKE2) or the CNI plugin uses the default route to choose the node's interface. Either this node has no default route, or
  the configured interface is missing or has no address. This is common in isolated labs.
class: configuration
attribution: configuration
worst_effect: k3s-exits
phases: [primary, join, settle, verify]
signs:
  - name: no-default-route
    meaning: fatal_unless_recovered
    says: there is no default route from which to determine the node's address
    anchors: ["o default routes found", "find default route", "failed to get default interface", "determine interface", "from default routes", "direct routing device", "find suitable network address"]
    pattern: '[Nn]o default routes? found|[Uu]nable to find default route|failed to get default interface|[Ff]ound default route but could not determine interface|unable to select an IP from default routes|unable to determine direct routing device|unable to find suitable network address'
    unless: 'grep|echo '
    examples:
      - 'time="2026-11-21T02:40:03Z" level=fatal msg="no default routes found in \"/proc/net/route\" or \"/proc/net/ipv6_route\""'
      - 'E0929 05:14:00.545157       1 main.go:204] Failed to find any valid interface to use: failed to get default interface: Unable to find default route'
      - 'unable to select an IP from default routes.'
  - name: no-such-interface
    meaning: fatal_unless_recovered
    says: the configured interface is missing or has no address
    anchors: ["unable to find interface", "correct global unicast ip", "global unicast ip from interface name", "nvalid node-ip", "find any valid interface", "find valid interface matching", "find interface to use that matches", "auto-detect an IPv4 address", "no such network interface", "address for interface ", "et default interface"]
    pattern: 'unable to find interface|does not have a correct global unicast ip|unable to get global unicast ip from interface name|invalid node-ip: |[Ff]ind any valid interface to use|[Cc]ould not find valid interface matching|[Ff]ind interface to use that matches|auto-detect an IPv4 address|(flannel|node-ip|iface).*no such network interface|[Ff]ailed to find IPv?[46]* address for interface|[Ff]ailed to get default interface'
    unless: 'grep|echo '
    examples:
      - 'time="2026-11-21T02:40:00Z" level=fatal msg="flannel exited: failed to find IPv4 address for interface eth1"'
      - 'INFO[0010] Waiting to retrieve agent configuration; server is not ready: unable to find interface: route ip+net: no such network interface'
      - 'time="2023-09-27T15:44:22Z" level=fatal msg="interface eth9 does not have a correct global unicast ip: route ip+net: no such network interface"'
      - 'E1016 07:12:36.101010       1 main.go:221] Could not find valid interface matching eth0: error looking up interface eth0: route ip+net: no such network interface'
      - "W1121 02:44:00.1       1 startup.go:441] Unable to auto-detect an IPv4 address: no valid IPv4 addresses found on the host interfaces"
rules:
  - name: no default route
    all: [[no-default-route]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: the program reports which route it could not find
  - name: no such interface
    all: [[no-such-interface]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the program reports which interface or address it could not find
explains: [NOT-READY-YET, OVERLAY-DEAD, API-SERVICE-503]
looks_like: [NET-VLAN]
remedy:
  - "give the node a default route; if it must stay isolated, use a dummy one: `ip link add dummy0 type dummy && ip addr add 203.0.113.254/31 dev dummy0 && ip link set dummy0 up && ip route add default via 203.0.113.255 dev dummy0 metric 1000`"
  - "or set the address and interface explicitly: --node-ip and --flannel-iface (RKE2 with Canal: /etc/rancher/rke2/config.yaml), or --iface for standalone flannel"
  - "if an interface is configured, check that it is up and has its address before the unit starts (`ip -br addr`; After=network-online.target)"
remedy_if:
  - sign: no-default-route
    name: "the node has no default route"
    remedy:
      - "give the node a default route; if it must stay isolated, use a dummy one: `ip link add dummy0 type dummy && ip addr add 203.0.113.254/31 dev dummy0 && ip link set dummy0 up && ip route add default via 203.0.113.255 dev dummy0 metric 1000`"
      - "or set the address and interface explicitly: --node-ip and --flannel-iface (RKE2 with Canal: /etc/rancher/rke2/config.yaml), or --iface for standalone flannel"
  - sign: no-such-interface
    pattern: '(interface( name)?|matching|iface)\W{1,3}(?P<interface>[a-z]+[0-9]([\w.-]*\w)?)'
    name: "interface {interface} is missing or has no address"
    summary: "k3s (RKE2) or the CNI plugin was told to use an interface that does not exist on this node, or has no address yet."
    remedy:
      - "run `ip -br addr show {interface}` on the node; if the interface has another name there, correct --flannel-iface (standalone flannel: --iface)"
      - "if {interface} appears or gets its address late, start k3s after it (After=network-online.target, or the unit that creates it)"
  - sign: no-such-interface
    name: "the configured interface is missing or has no address"
    summary: "k3s (RKE2) or the CNI plugin was told to use an interface that does not exist on this node, or has no address yet."
    remedy:
      - "compare --flannel-iface and --node-ip (standalone flannel: --iface) with `ip -br addr` on the node"
      - "if the interface gets its address late, start k3s after it (After=network-online.target)"
prevention:
  - every guest has a default route, and k3s is given --node-ip and --flannel-iface for the cluster network
  - "before k3s starts, the network phase waits until every planned address is assigned"
references:
  - https://github.com/k3s-io/k3s/issues/1144
  - https://github.com/flannel-io/flannel/issues/1353
