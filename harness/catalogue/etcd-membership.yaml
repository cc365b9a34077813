id: ETCD-MEMBERSHIP
kind: look-alike
name: etcd membership conflicts with the node's state
summary: >-
  etcd rejected the member: it was removed earlier, its name is taken, it belongs to another cluster, or another member is
  still joining. etcd also rejects new members while too many existing ones are down.
class: state
attribution: harness
worst_effect: k3s-exits
signs:
  - name: member-refused
    meaning: fatal
    says: etcd rejected the member
    anchors: ["has already been bootstrapped", "permanently removed from the cluster", "duplicate node name found", "cluster ID mismatch", "member count is unequal", "unhealthy cluster", "not enough started members"]
    pattern: 'permanently removed from the cluster|duplicate node name found|cluster ID mismatch|member \S+ has already been bootstrapped|member count is unequal|(level=(fatal|panic)|Shutdown request received: ).*(unhealthy cluster|not enough started members)|^(FATA\[|panic: ).*unhealthy cluster'
    # Logged if no member answered, so this is not a refusal.
    unless: 'cannot fetch cluster info from peer urls'
    examples:
      - 'level=fatal msg="starting kubernetes: preparing server: start managed database: joining etcd cluster: etcd cluster join failed: duplicate node name found, please use a unique name for this node"'
      - 'level=error msg="Shutdown request received: \"etcd cluster join failed: duplicate node name found, please use a unique name for this node\""'
      - 'level=error msg="Shutdown request received: \"etcd cluster join failed: member count is unequal\""'
      - '{"level":"warn","ts":"2026-11-21T02:44:00.1Z","caller":"etcdserver/server.go:1","msg":"server error","error":"the member has been permanently removed from the cluster"}'
    not_examples: ['level=fatal msg="etcd cluster join failed: context deadline exceeded"']
  - name: learner-busy
    meaning: fatal_unless_recovered
    at_startup: true
    says: etcd accepts one new member at a time, and another is still joining
    effect: k3s-waits
    anchors: ["too many learner members"]
    pattern: 'too many learner members in cluster'
    # The members that refuse the join log it too.
    unless: 'grep|echo |membership: too many'
    examples:
      - 'level=fatal msg="ETCD join failed: etcdserver: too many learner members in cluster"'
      - 'level=info msg="Waiting for other members to finish joining etcd cluster: etcdserver: too many learner members in cluster"'
    not_examples:
      - '{"level":"error","msg":"Validation on configuration change failed","error":"membership: too many learner members in cluster"}'
  # etcd also answers this for five seconds after it has promoted a member. k3s retries every second.
  - name: join-deferred
    meaning: symptom
    at_startup: true
    says: etcd refused a new member because it was not connected to enough of the others
    effect: k3s-waits
    anchors: ["unhealthy cluster"]
    pattern: 'finish joining etcd cluster: .*etcdserver: unhealthy cluster'
    examples: ['level=info msg="Waiting for other members to finish joining etcd cluster: etcdserver: unhealthy cluster"']
  # A member has no name until it has started.
  - name: other-member-starting
    meaning: neutral
    says: etcd had added another member that had not started yet
    anchors: ["to etcd cluster"]
    pattern: 'Adding member \S+ to etcd cluster \[(.* )?=https?://'
    examples: ['level=info msg="Adding member cp-3-77aa=https://10.0.0.3:2380 to etcd cluster [cp-1-01bb=https://10.0.0.1:2380 =https://10.0.0.2:2380]"']
    not_examples: ['level=info msg="Adding member cp-2-52cc=https://10.0.0.2:2380 to etcd cluster [cp-1-01bb=https://10.0.0.1:2380]"']
  # A new member logs this once it has received the leader's log.
  - name: member-added
    meaning: neutral
    says: etcd added a member
    anchors: ["added member"]
    pattern: '"msg":"(recovered/)?added member|membership: added member '
    examples: ['{"level":"info","caller":"membership/cluster.go:424","msg":"added member","added-peer-id":"51c0de51c0de"}']
  - name: members-unhealthy
    meaning: fatal_unless_recovered
    says: etcd rejected a new member because too many existing members are not responding
    effect: k3s-waits
    anchors: ["unhealthy cluster"]
    pattern: 'etcdserver: unhealthy cluster'
    unless: 'grep|echo '
    counts: {at_least: 3, within_s: 900, lasting_s: 240}
    examples: ['level=info msg="Waiting for other members to finish joining etcd cluster: etcdserver: unhealthy cluster"']
rules:
  - name: members missing
    all: [[members-unhealthy]]
    unless_recovered_by: &joined [member-added, k3s-up, node-ready]
    confidence: medium
    because: the joining node got this error for minutes and never joined
  - name: another member is joining
    all: [[learner-busy]]
    unless_recovered_by: *joined
    confidence: medium
    because: etcd reports that another member has not finished joining
  - name: join deferred
    all: [[join-deferred]]
    unless_recovered_by: *joined
    confidence: medium
    because: etcd refused the joining node, which has not joined since
  - name: member refused
    all: [[member-refused]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: etcd itself reports the conflict
explains: [NOT-READY-YET, FM-1]
looks_like: [FM-1, FM-2]
remedy_if:
  - sign: members-unhealthy
    name: etcd refuses new members while others are not responding
    remedy:
      - "run `kubectl get nodes` on a working server, and bring back the servers that are not Ready"
      - "if a server's machine no longer exists, back up etcd (`k3s etcd-snapshot save`) and run `kubectl delete node NAME`, which also removes its etcd member"
      - "if the join is still refused, a member may have no node: back up etcd, install etcdctl, find the member with `etcdctl member list`, and run `etcdctl member remove ID`"
      - "etcd 3.6, from k3s (RKE2) 1.34 on, can bring back members that 3.5 had removed: if servers were replaced rather than upgraded, upgrade to the latest 1.33 first"
  - sign: member-refused
    pattern: 'duplicate node name'
    remedy:
      - "give the node a unique name; if it replaces a server of that name, run `kubectl delete node NAME` first"
  - sign: member-refused
    pattern: 'permanently removed|cluster ID mismatch|already been bootstrapped'
    remedy:
      - "check that the node's `server` is the intended cluster, and that the other servers are Ready (`kubectl get nodes`)"
      - "then back up the node's server/db and remove it, run `kubectl delete node NAME` if the cluster still lists the node, and rejoin it"
  - sign: learner-busy
    name: &at_once servers joined etcd at the same time
    summary: &one_learner >-
      etcd accepts one new member at a time. It refused this server while another was joining, and no later attempt succeeded.
    remedy: &one_by_one
      - "join servers one at a time, each after the one before is Ready (`kubectl get nodes`), and restart the server that was refused"
      - "if a working server keeps logging `Learner NAME stalled`, read the journal of that learner; k3s (RKE2) removes it after five minutes"
  - sign: other-member-starting
    name: *at_once
    summary: *one_learner
    remedy: *one_by_one
  - sign: member-refused
    pattern: 'member count is unequal'
    name: etcd's members differ from those that the joining server was given
    summary: The server was added to etcd, but found other members when it started. This happens if servers join at the same time.
    remedy: *one_by_one
  - sign: member-refused
    pattern: 'unhealthy cluster|not enough started members'
    name: &not_connected etcd refused a new member while others were joining or down
    summary: &needs_members >-
      etcd only accepts a new member while it is connected to enough of the others. A server that has just joined does not count yet.
    remedy: &joining_or_down
      - "if servers were started together, join them one at a time, each after the one before is Ready (`kubectl get nodes`)"
      - "otherwise bring back the servers that are not Ready; if a machine no longer exists, back up etcd (`k3s etcd-snapshot save`) and run `kubectl delete node NAME`"
  - sign: join-deferred
    name: *not_connected
    summary: *needs_members
    remedy: *joining_or_down
remedy:
  - if another member is still joining, join servers one at a time; systemd's automatic restart also resolves this
  - otherwise compare the servers that exist with `kubectl get nodes`, and with their condition EtcdIsVoter in `kubectl describe nodes`
references:
  - https://github.com/k3s-io/k3s/issues/4335
