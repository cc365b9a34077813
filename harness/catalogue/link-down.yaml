id: LINK-DOWN
kind: look-alike
name: a bond or link is down
summary: >-
  A node's link is not passing traffic: the bond has no active member, its LACP partner is not responding, its members are not
  monitored (miimon 0), or the NIC has no carrier.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: bond-without-leg
    meaning: fatal_unless_recovered
    says: a bond has no active member
    anchors: ["without any active interface"]
    pattern: 'running without any active interface'
    examples: ['bond0: now running without any active interface!']
  - name: lacp-without-partner
    meaning: fatal_unless_recovered
    says: a bond's LACP partner is not responding
    anchors: ["No 802.3ad response from the link partner", "artner Mac Address: 00:00:00:00:00:00", "artner churned", "Churn State: churned", "PARTNER: 00:00"]
    pattern: 'No 802\.3ad response from the link partner|[Pp]artner Mac Address: 00:00:00:00:00:00|Partner Churn State: churned'
    examples:
      - 'bond0: Warning: No 802.3ad response from the link partner for any adapters in the bond'
      - '	Partner Mac Address: 00:00:00:00:00:00'
  - name: bond-unwatched
    meaning: fatal_unless_recovered
    says: a bond's members are not monitored
    anchors: ["miimon", "MII Polling Interval (ms): 0", "will not detect link failures"]
    pattern: 'bonding will not detect link failures|MII Polling Interval \(ms\): 0\b|\bmiimon[= ]0\b'
    examples:
      - 'bonding: Warning: either miimon or arp_interval and arp_ip_target module parameters must be specified, otherwise bonding will not detect link failures!'
      - 'MII Polling Interval (ms): 0'
      - '5: bond0: <BROADCAST,MULTICAST,MASTER,UP,LOWER_UP> bond mode active-backup active_slave eth1 miimon 0 updelay 0'
  - name: link-without-carrier
    meaning: fatal_unless_recovered
    says: a NIC lost its carrier
    anchors: ["NO-CARRIER", "no-carrier", "ost carrier", "ink is Down", "ink is down", "ink status definitely down", "MII Status: down", "carrier lost", "transmit queue"]
    pattern: '\b(eth|ens|enp|eno|enx|bond|team|net)[0-9]\S*: <NO-CARRIER|\b(eth|ens|enp|eno|bond|team)[0-9]\S*: (Lost carrier|[Ll]ink is [Dd]own|NIC Link is Down)|link status definitely down|MII Status: down|\b(eth|ens|enp|bond|team)[0-9]\S* +\w+ +no-carrier\b|\b(eth|ens|enp|eno|bond|team)[0-9]\S*\b.{0,40}carrier lost|NETDEV WATCHDOG: .*transmit queue [0-9]+ timed out'
    examples:
      - '3: eth1: <NO-CARRIER,BROADCAST,MULTICAST,SLAVE,UP> mtu 1500 qdisc mq master bond0 state DOWN mode DEFAULT'
      - 'bond0: (slave eth1): link status definitely down, disabling slave'
      - 'eth1: Lost carrier'
      - 'NETDEV WATCHDOG: eth1 (virtio_net): transmit queue 0 timed out'
    not_examples:
      - '4: docker0: <NO-CARRIER,BROADCAST,MULTICAST,UP> mtu 1500 qdisc noqueue state DOWN'
  - name: link-carries
    meaning: recovery
    says: a link is up, or a bond has an active member
    anchors: ["ink status definitely up", "ew active one", "active interface up", "bond0: link becomes", "eth0: link becomes", "eth1: link becomes", "eth2: link becomes", "ained carrier", "ink is Up", "ink is up"]
    pattern: 'link status definitely up|the new active one|active interface up|(bond|eth)[0-9]\S*: link becomes ready|Gained carrier|[Ll]ink is [Uu]p'
    examples:
      - 'bond0: (slave eth2): making interface the new active one'
      - 'eth1: Gained carrier'
      - 'bond0: active interface up!'
rules:
  - name: carrier lost, then no path to the server
    all: [[link-without-carrier], [join-no-route, join-no-route-fatal]]
    ordered: true
    within_s: 600
    unless_recovered_by: [link-carries, k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: a NIC lost its carrier, and the server was unreachable afterwards
  - name: bond without an active member
    all: [[bond-without-leg]]
    unless_recovered_by: &link_up [link-carries, k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: the bonding driver reports that all members of the bond are down, and none came up afterwards
  - name: no LACP partner
    all: [[lacp-without-partner]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the bond uses 802.3ad (LACP) and the other end never responded, so its members were not aggregated
  - name: bond not monitored
    shows: symptom
    all: [[bond-unwatched]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    last_resort: true
    confidence: medium
    because: link monitoring is off (miimon 0), so the bond keeps sending over a dead link
  - name: no carrier
    shows: symptom
    all: [[link-without-carrier]]
    unless_recovered_by: *link_up
    last_resort: true
    confidence: medium
    because: a NIC lost its carrier, and there is no sign that a link came up afterwards
explains: [NET-VLAN, FM-4, FM-1, NOT-READY-YET, NO-LEASE, VM-NO-ANSWER]
looks_like: [FM-4, NET-VLAN]
check: "`ip -br link` shows NO-CARRIER, or `/proc/net/bonding/bond0` has no active member or an MII Polling Interval of 0 (set miimon)"
remedy:
  - "in `cat /proc/net/bonding/bond0`, check each member's MII Status, Currently Active Slave, MII Polling Interval (0 means off: set miimon to 100) and, for LACP, Partner Mac Address (all zeros means no partner)"
  - "802.3ad needs LACP enabled on these switch ports; Linux bridges, VDE and most virtual switches do not support it, so use active-backup with them"
  - "if there is no carrier, check `ip -br link`, the other end of the cable, or the VM's NIC (`virsh domif-getlink`, QMP set_link)"
remedy_if:
  - sign: bond-without-leg
    pattern: '(?P<bond>[\w.-]+): (\(slave|[Ww]arning|now running)'
    remedy:
      - "all members of {bond} are down: see `cat /proc/net/bonding/{bond}` and `ip -br link`, and check the other end of each cable or the VM's NICs (`virsh domif-getlink`, QMP set_link)"
  - sign: lacp-without-partner
    remedy:
      - "802.3ad needs LACP enabled on the switch ports; Linux bridges, VDE and most virtual switches do not support it, so use active-backup with them"
      - "in /proc/net/bonding, a Partner Mac Address of all zeros means that the bond still has no partner"
  - sign: link-without-carrier
    pattern: '\(slave (?P<interface>[\w.-]+)\)'
    remedy: &no_carrier
      - "check `ip -br link show {interface}`, and the other end of its cable or the VM's NIC (`virsh domif-getlink`, QMP set_link)"
  - sign: link-without-carrier
    pattern: '\b(?P<interface>(eth|ens|enp|eno|enx|bond|team)[0-9][\w.]*)'
    remedy: *no_carrier
  - sign: bond-unwatched
    remedy:
      - "turn on link monitoring for the bond: set miimon to 100 (systemd-networkd: MIIMonitorSec=100ms, netplan: mii-monitor-interval)"
prevention:
  - bonds in scenarios use active-backup with link monitoring, and the network phase compares /proc/net/bonding with the plan
references:
  - https://docs.kernel.org/networking/bonding.html
