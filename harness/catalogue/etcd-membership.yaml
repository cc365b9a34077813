id: ETCD-MEMBERSHIP
kind: look-alike
name: etcd membership contradicts the node's state
summary: >-
  etcd refuses the member: it was removed before, its name is taken, it belongs to another cluster, or another member is
  still joining. Or the cluster lacks members that it still counts, and admits no new ones. That is left-over or contradictory state, not pressure.
class: state
attribution: harness
signs:
  - name: member-refused
    meaning: fatal
    says: etcd refuses the member
    anchors: ["has already been bootstrapped", "permanently removed from the cluster", "duplicate node name found", "cluster ID mismatch", "member count is unequal", "etcd cluster join failed", "unhealthy cluster", "not enough started members"]
    pattern: 'permanently removed from the cluster|duplicate node name found|cluster ID mismatch|member \S+ has already been bootstrapped|member count is unequal|(level=(fatal|panic)|Shutdown request received: ).*(etcd cluster join failed|unhealthy cluster|not enough started members)|^(FATA\[.*|panic: )(etcd cluster join failed|.*unhealthy cluster)'
    # Logged if no member answered, so this is not a refusal.
    unless: 'cannot fetch cluster info from peer urls'
    examples:
      - 'level=fatal msg="starting kubernetes: preparing server: start managed database: joining etcd cluster: etcd cluster join failed: duplicate node name found, please use a unique name for this node"'
      - 'level=error msg="Shutdown request received: \"etcd cluster join failed: duplicate node name found, please use a unique name for this node\""'
      - 'level=error msg="Shutdown request received: \"etcd cluster join failed: member count is unequal\""'
      - '{"level":"warn","ts":"2026-11-21T02:44:00.1Z","caller":"etcdserver/server.go:1","msg":"server error","error":"the member has been permanently removed from the cluster"}'
  - name: learner-busy
    meaning: fatal_unless_recovered
    says: etcd admits one new member at a time, and another one is still joining
    anchors: ["too many learner members"]
    pattern: 'too many learner members in cluster'
    unless: 'grep|echo '
    examples: ['level=fatal msg="ETCD join failed: etcdserver: too many learner members in cluster"']
  - name: members-unhealthy
    meaning: fatal_unless_recovered
    says: etcd admits no new member, because too many of its members do not answer
    anchors: ["unhealthy cluster"]
    pattern: 'etcdserver: unhealthy cluster'
    unless: 'grep|echo '
    counts: {at_least: 3, within_s: 900, lasting_s: 240}
rules:
  - name: members that are gone
    all: [[members-unhealthy]]
    unless_recovered_by: [k3s-up, node-ready]
    confidence: medium
    because: the joiner got this error for minutes, and did not get in
  - name: another member is joining
    all: [[learner-busy]]
    unless_recovered_by: [k3s-up, node-ready]
    confidence: medium
    because: etcd says that another member has not finished joining
  - name: member refused
    all: [[member-refused]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: etcd itself names the contradiction
explains: [NOT-READY-YET, FM-1]
looks_like: [FM-1, FM-2]
remedy_if:
  - sign: members-unhealthy
    remedy:
      - "`etcdctl member list` on a server that is up: remove members whose machines are gone (`etcdctl member remove ID`), then start the joiner again"
      - "etcd 3.6 (k3s and RKE2 from 1.34 on) counts members again that 3.5 had removed: go through the latest 1.33 first, where servers were replaced and not upgraded"
remedy:
  - where another member is still joining, let servers join one at a time; systemd's restart fixes it by itself
  - otherwise remove the node's server/db (and the member, where the list still has it) and let it join again
