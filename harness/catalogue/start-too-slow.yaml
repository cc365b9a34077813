id: START-TOO-SLOW
kind: look-alike
name: k3s gave up a start that was too slow
summary: >-
  A step of k3s's own start took longer than k3s allows, so k3s exited, or continued without its kubelet. On a starved machine that happens
  at every start, and no flag lengthens these timeouts.
class: timing
attribution: environment
phases: [primary, join, settle]
signs:
  - name: spec-timed-out
    meaning: fatal_unless_recovered
    says: the API server could not read its own description in time
    time_out: {says: 60 s for the API server to read its own description, fixed: true}
    anchors: ["retrieve openAPI spec"]
    pattern: 'exited: .*retrieve openAPI spec.*request timed out'
    unless: 'grep|echo '
    examples:
      - 'time="2026-11-21T02:40:09Z" level=fatal msg="apiserver exited: failed to retrieve openAPI spec, http error: ResponseCode: 503, Body: request timed out"'
    not_examples:
      - 'E0905 14:47:55.129404       1 controller.go:116] loading OpenAPI spec for "v1beta1.metrics.k8s.io" failed with: failed to retrieve openAPI spec, http error: ResponseCode: 503, Body: service unavailable'
  - name: overlay-lease-timed-out
    meaning: fatal_unless_recovered
    says: flannel's first write to the API took too long
    time_out: {says: 34 s for a write to the API, fixed: true}
    anchors: ["flannel exited: failed to acquire lease"]
    pattern: 'flannel exited: failed to acquire lease: (Timeout: request did not complete|.* is forbidden: not yet ready to handle request)'
    unless: 'grep|echo '
    examples:
      - 'time="2026-11-21T02:40:09Z" level=fatal msg="flannel exited: failed to acquire lease: Timeout: request did not complete within requested timeout - context deadline exceeded"'
      - 'time="2026-12-20T06:57:04Z" level=fatal msg="flannel exited: failed to acquire lease: nodes \"server-1\" is forbidden: not yet ready to handle request"'
    not_examples:
      - 'time="2026-12-20T06:57:04Z" level=fatal msg="flannel exited: failed to acquire lease: nodes \"server-1\" is forbidden: User \"system:node\" cannot patch resource \"nodes\""'
  - name: start-hook-timed-out
    meaning: fatal_unless_recovered
    says: the API server could not write its first objects in time
    time_out: {says: 30 s for the API server to write its first objects, fixed: true}
    anchors: ["PostStartHook"]
    pattern: 'PostStartHook \\?"(scheduling/bootstrap-system-priority-classes|rbac/bootstrap-roles)\\?" failed: .*(timed out waiting for the condition|context deadline exceeded|in the time allotted)'
    unless: 'grep|echo '
    examples:
      - 'F0122 06:54:22.457615      10 hooks.go:203] PostStartHook "scheduling/bootstrap-system-priority-classes" failed: unable to add default system priority classes: timed out waiting for the condition'
    not_examples:
      - 'F1023 11:50:17.992836   69307 hooks.go:202] PostStartHook "scheduling/bootstrap-system-priority-classes" failed: unable to add default system priority classes: the server could not find the requested resource'
  - name: fair-queues-timed-out
    meaning: fatal_unless_recovered
    says: the API server could not write its rules for fair queues in time
    time_out: {says: 5 min for the API server to write its rules for fair queues, fixed: true}
    anchors: ["unable to initialize APF"]
    pattern: 'PostStartHook \\?"priority-and-fairness-config-producer\\?" failed: unable to initialize APF bootstrap configuration'
    unless: 'grep|echo '
    examples:
      - 'F1221 15:43:16.544124     171 hooks.go:202] PostStartHook "priority-and-fairness-config-producer" failed: unable to initialize APF bootstrap configuration'
  - name: kubelet-gave-up
    meaning: fatal_unless_recovered
    says: the kubelet gave up on its node, which then never becomes Ready
    time_out: {says: 25 s for the kubelet's node to be registered, fixed: true}
    anchors: ["initialize CSINode after retrying"]
    pattern: 'Failed to initialize CSINode after retrying: timed out waiting for the condition'
    unless: 'grep|echo '
    examples:
      - 'F1220 04:55:27.578067     150 csi_plugin.go:309] Failed to initialize CSINode after retrying: timed out waiting for the condition'
  - name: registration-late
    meaning: symptom
    says: the API server was not yet ready to register the node
    anchors: ["Unable to register node with API server"]
    pattern: 'Unable to register node with API server.*(not yet ready to handle request|[Tt]imeout|timed out|deadline exceeded|connection refused)'
    unless: 'grep|echo '
    examples:
      - 'E1220 04:55:21.104711     150 kubelet_node_status.go:93] "Unable to register node with API server" err="nodes \"server-1\" is forbidden: not yet ready to handle request" node="server-1"'
    not_examples:
      - 'E1220 04:55:21.104711     150 kubelet_node_status.go:93] "Unable to register node with API server" err="nodes \"server-1\" is forbidden: User \"system:node:server-2\" cannot create resource \"nodes\"" node="server-1"'
rules:
  - name: the node was registered too late
    all: [[registration-late], [kubelet-gave-up]]
    none:
      - {sign: machine-fault, when: before, within_s: 900, scope: lab}
    unless_recovered_by: [node-ready, vm-test-passed]
    confidence: medium
    because: the kubelet gave up on a node that the API server was not ready to register, and k3s continued without a kubelet
  - name: a step of the start took too long
    all: [[spec-timed-out, overlay-lease-timed-out, start-hook-timed-out, fair-queues-timed-out]]
    none:
      - {sign: sql-datastore, when: any}
      - {sign: machine-fault, when: before, within_s: 900, scope: lab}
    unless_recovered_by: [k3s-up, node-ready, vm-test-passed]
    confidence: medium
    because: k3s named a startup timeout as the reason why it exited
explains: [NOT-READY-YET]
contributing: [FM-5]
looks_like: [FM-1]
remedy:
  - "give the machine more of its CPUs while k3s starts: fewer VMs at a time, two vCPUs instead of one, no image pulls beside it"
  - "a disk that syncs within 10 ms for /var/lib/rancher (`fio --fdatasync=1`)"
  - "a unit that starts k3s again (Restart=always): the next start finds part of the work done"
remedy_host_idle:
  - "look for what k3s waited for, as the host had CPU to spare: a slow disk under /var/lib/rancher (`fio --fdatasync=1`), too little memory, a registry or a server that does not answer"
  - "a unit that starts k3s again (Restart=always): the next start finds part of the work done"
remedy_in_run:
  - "`lean: true` in the scenario: k3s starts less of itself"
prevention:
  - Restart=always, RestartSec=5 for k3s on every node and profile
  - a k3s that is up without a kubelet is started again, twice at most
  - one node starts at a time, and a cluster has to be quiet before it is joined
  - a warning before anything starts where a host is too slow for the servers asked for
references:
  - https://github.com/kubernetes/kubernetes/issues/123089
  - https://github.com/k3s-io/k3s/issues/2425
  - https://github.com/k3s-io/k3s/issues/2989
  - https://github.com/kubernetes/kubernetes/pull/89589
