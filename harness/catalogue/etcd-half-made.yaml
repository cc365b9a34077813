id: ETCD-HALF-MADE
kind: look-alike
name: etcd was stopped before it wrote its first entry
summary: >-
  etcd's log exists on disk but is empty: etcd was stopped after creating the log and before writing the first entry. On
  restart it assumes it is an existing member, but has no members to elect, not even itself, and never gets a leader.
class: state
attribution: product
worst_effect: k3s-exits
# A power cut can leave this state, but the state outlasts it, so the wait has to end.
deliberate_cause: never
signs:
  - name: restarted-empty
    meaning: symptom
    says: etcd restarted from an empty log
    anchors: &restarts ["restarting local member", "restarting member "]
    pattern: &at_index_0 '"restarting local member".*"commit-index":0[,}]|restarting member [0-9a-f]{6,16} in cluster [0-9a-f]+ at commit index 0\b'
    examples:
      - '{"level":"info","ts":"2026-11-21T13:18:30.842Z","caller":"etcdserver/raft.go:586","msg":"restarting local member","cluster-id":"babc9795b64f03e3","local-member-id":"628170c800dbcee","commit-index":0}'
      - '2026-11-21 13:22:02.266007 I | etcdserver: restarting member 628170c800dbcee in cluster babc9795b64f03e3 at commit index 0'
    not_examples:
      - '{"level":"info","ts":"2026-11-21T13:18:30.842Z","caller":"etcdserver/raft.go:586","msg":"restarting local member","cluster-id":"babc9795b64f03e3","local-member-id":"628170c800dbcee","commit-index":4}'
      - '2026-11-21 13:22:02.266007 I | etcdserver: restarting member 628170c800dbcee in cluster babc9795b64f03e3 at commit index 01'
  - name: restarted-empty-again
    meaning: symptom
    says: etcd restarted from an empty log again
    anchors: *restarts
    pattern: *at_index_0
    counts: {at_least: 2, within_s: 900}
    examples: ['2026-11-21 13:22:02.266007 I | etcdserver: restarting member 628170c800dbcee in cluster babc9795b64f03e3 at commit index 0']
  # A first start and a join log this too, but without restarting from a log.
  - name: no-members
    meaning: neutral
    says: etcd has no members and no entries
    anchors: ["peers: [], term: 0,"]
    pattern: 'newRaft [0-9a-f]+ \[peers: \[\], term: 0, commit: 0,'
    examples: ['raft2026/11/21 13:22:02 INFO: newRaft 628170c800dbcee [peers: [], term: 0, commit: 0, applied: 0, lastindex: 0, lastterm: 0]']
  - name: publish-timeout
    meaning: fatal_unless_recovered
    says: etcd could not publish its member information without a leader
    anchors: ["failed to publish local member to cluster", "publish error: etcdserver"]
    pattern: '(failed to publish local member to cluster.*|publish error: )etcdserver: request timed out'
    examples:
      - '{"level":"warn","ts":"2026-11-21T13:18:41.849Z","caller":"etcdserver/server.go:2053","msg":"failed to publish local member to cluster through raft","local-member-id":"628170c800dbcee","local-member-attributes":"{Name:s1 ClientURLs:[http://127.0.0.1:32379]}","request-path":"/0/members/628170c800dbcee/attributes","publish-timeout":"7s","error":"etcdserver: request timed out"}'
      - '2026-11-21 13:22:09.270866 E | etcdserver: publish error: etcdserver: request timed out'
  - name: joins-a-cluster
    meaning: neutral
    says: etcd was configured to join a cluster
    anchors: ["Starting etcd to join cluster", "to etcd cluster", initial-cluster-state, "with remote datastore"]
    pattern: 'Starting etcd to join cluster with members|Adding \S+ .*to etcd cluster|"initial-cluster-state":"existing"|reconciled? with remote datastore'
    examples:
      - 'time="2026-11-21T02:44:00Z" level=info msg="Starting etcd to join cluster with members [server-1-f00c643c=https://192.168.1.1:2380]"'
      - 'time="2026-11-21T02:44:00Z" level=info msg="Successfully reconciled with remote datastore"'
rules:
  - name: no first entry
    all:
      - [restarted-empty]
      - [publish-timeout]
    ordered: true
    within_s: 120
    # A joining node's log is empty until the leader writes to it. A joining node that restarts before then waits for the leader, so the
    # real cause is whatever makes the leader unreachable.
    none: &joiner [{sign: joins-a-cluster, when: before}]
    unless_recovered_by: &has_leader [leader-elected, joins-a-cluster, k3s-up, node-ready, vm-test-passed]
    ends_wait: after-allowance
    allowance_s: 30
    confidence: medium
    because: etcd restarted at commit index 0, and no leader was elected or found afterwards
  # Newer versions of k3s exit before etcd reports a timeout.
  - name: no members, then k3s exited
    all:
      - [restarted-empty]
      - [k3s-exit, k3s-ends-itself, k3s-exit-supervised]
    ordered: true
    within_s: 120
    none: *joiner
    unless_recovered_by: *has_leader
    confidence: medium
    because: etcd restarted at commit index 0, and had no leader when k3s exited
  - name: no members at each start
    all:
      - [restarted-empty-again]
      - [no-members]
    ordered: true
    within_s: 60
    none: *joiner
    unless_recovered_by: *has_leader
    ends_wait: after-allowance
    # A joining node does not show that it is one until its server answers.
    allowance_s: 20
    confidence: high
    because: etcd restarts from a log without entries, so it has no members and cannot elect a leader
explains: [NOT-READY-YET, START-TOO-SLOW, FM-1]
looks_like: [FM-1, FM-2]
remedy:
  - "stop k3s on the node named above and back up /var/lib/rancher/k3s/server; then remove server/db, server/tls, server/cred and server/token, and restart it"
  - "find out what stopped k3s in its first seconds: a power cut, a unit that starts at boot and is then reconfigured and restarted, a reboot, or the kernel's OOM killer"
remedy_in_run:
  - if the image enables k3s at boot, leave the sanitize phase on; it removes the leftover state
references:
  - https://github.com/etcd-io/etcd/issues/2877
