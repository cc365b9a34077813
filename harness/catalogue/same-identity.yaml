id: SAME-IDENTITY
kind: look-alike
name: two machines share an identity
summary: >-
  Two machines have the same IP address, MAC, machine-id or DHCP client id, usually because one was cloned from the other's
  disk. They steal each other's leases and connections.
class: state
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: address-in-use-elsewhere
    meaning: fatal_unless_recovered
    says: another machine is using the same address
    anchors: ["DHCPDECLINE", "bandoning IP address", "onflict detected", "conflict was detected", "in use in the network by host", "uplicate address detected", "duplicate IP address", "duplicate address", "using the IPv4 address", "flip flop", "(DUPLICATE", "uplicate use of "]
    pattern: 'DHCPDECLINE\b|Abandoning IP address \S+: *(declined|pinged before offer)|([Aa]ddress|IP|ACD|DAD)\S* [Cc]onflict detected|address conflict was detected|already in use in the network by host|DAD: duplicate address|[Dd]uplicate (IP|IPv4|IPv6) address|duplicate address detected|already using the IPv4 address|flip flop [0-9.]+ |[Dd]uplicate use of [0-9.]+ detected'
    unless: 'grep|echo '
    examples:
      - 'DHCPDECLINE of 10.30.0.118 from 52:54:00:aa:10:02 (srv-02) via br-lab: abandoned'
      - 'Abandoning IP address 10.0.0.226: declined.'
      - 'eth0: IPv6 duplicate address fe80::5054:ff:fe12:3456 used by 52:54:00:12:34:57 detected! duplicate address detected'
      - 'arpwatch: flip flop 10.0.0.226 52:54:00:aa:10:01 (52:54:00:aa:10:02) eth0'
      - "Calico node 'srv-02' is already using the IPv4 address 10.30.0.118."
  - name: mac-in-use-elsewhere
    meaning: fatal_unless_recovered
    says: two NICs have the same MAC address
    anchors: ["with own address as source address", "in use by another virtual machine", "is already in use by another", "already in use by domain"]
    pattern: 'received packet on \S+ with own address as source address|MAC address .{0,24}is (already )?in use by another'
    examples:
      - 'br-lab: received packet on vnet3 with own address as source address (addr:52:54:00:aa:10:01, vlan:0)'
      - "ERROR    The MAC address '52:54:00:aa:10:01' is in use by another virtual machine."
  - name: machine-id-twice
    meaning: fatal_unless_recovered
    says: two machines have the same machine-id or product UUID
    anchors: ["machine-id", "machine ID", "product_uuid", "system UUID", "ystemUUID"]
    pattern: '([Dd]uplicate|same|not unique|[Aa]lready (used|registered)).{0,40}(machine[- ][iI][dD]|product_uuid|[Ss]ystem ?UUID)|(machine[- ][iI][dD]|product_uuid|[Ss]ystem ?UUID)\b.{0,60}(is not unique|(is )?the same|[Dd]uplicate|already (used|registered))'
    unless: 'grep|echo '
    examples:
      - 'preflight: machine-id 51f0aa3d9c6e2b47 of srv-02 is the same as that of srv-01'
      - 'level=error msg="duplicate machine-id 51f0aa3d, nodes must not be cloned"'
rules:
  - name: duplicate address
    all: [[address-in-use-elsewhere]]
    unless_recovered_by: [vm-test-passed]
    confidence: medium
    because: a machine detected an address conflict, or reported one to the DHCP server
  - name: duplicate MAC
    all: [[mac-in-use-elsewhere]]
    unless_recovered_by: [vm-test-passed]
    confidence: medium
    because: a machine received frames from elsewhere with its own MAC, or the hypervisor has assigned the MAC to another VM
  - name: shared machine-id
    all: [[machine-id-twice]]
    unless_recovered_by: [vm-test-passed]
    confidence: medium
    because: the line shows that two machines share an identifier that should be unique
explains: [NOT-READY-YET, FM-4, FM-1, DUPLICATE-NODE, NET-VLAN, NO-LEASE, TLS-TRUST, VM-NO-ANSWER, ETCD-MEMBERSHIP]
looks_like: [FM-3, DUPLICATE-NODE, NET-VLAN]
remedy:
  - "compare `hostname`, `cat /etc/machine-id`, `ip -br link` and `ip -br addr` on both machines; systemd-networkd and netplan derive the DHCP client id from the machine-id, so clones compete for one lease"
  - "before cloning the template, run `truncate -s 0 /etc/machine-id` and remove /var/lib/dbus/machine-id and the SSH host keys; or set `dhcp-identifier: mac` in netplan, or ClientIdentifier=mac in networkd"
  - "if a node has joined with the wrong identity, back up /var/lib/rancher and /etc/rancher/node, remove the node from the cluster, and delete its data there"
remedy_if:
  - sign: mac-in-use-elsewhere
    pattern: '(?P<mac>([0-9a-f]{2}:){5}[0-9a-f]{2})'
    remedy:
      - "find the two NICs with the address {mac} (`ip -br link`, `virsh domiflist`), and give one another; if there is only one, look for a loop between bridges or switches"
prevention:
  - every guest's hostname, machine-id, MACs and addresses are derived from the plan, and checked after boot
references:
  - https://github.com/rancher/rancher/issues/38998
  - https://github.com/openSUSE/wicked/issues/929
