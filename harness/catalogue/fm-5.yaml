id: FM-5
kind: failure
name: vCPU oversubscription
summary: >-
  The VMs request more vCPUs than the host has CPUs, so everything in them slows down and misses deadlines. This is rarely the
  failure itself, but often its cause.
class: resource
attribution: environment
worst_effect: machine-fails
signs:
  - name: smp-warning
    meaning: contributing
    says: QEMU warns that a VM requests more vCPUs than KVM recommends on this host
    anchors: ["cpus requested ("]
    pattern: 'Number of (SMP|hotpluggable) cpus requested \((?P<asked>[0-9]+)\) exceeds the recommended cpus supported by KVM \((?P<available>[0-9]+)\)'
    examples:
      - 'qemu-system-x86_64: warning: Number of SMP cpus requested (4) exceeds the recommended cpus supported by KVM (2)'
      - 'qemu-system-x86_64: -accel kvm: warning: Number of SMP cpus requested (64) exceeds the recommended cpus supported by KVM (32)'
      - 'Warning: Number of SMP cpus requested (16) exceeds the recommended cpus supported by KVM (12)'
  - name: soft-lockup
    meaning: contributing
    says: a guest CPU was stuck (soft lockup)
    anchors: ["soft lockup"]
    pattern: 'BUG: soft lockup - CPU#[0-9]+ stuck for [0-9]+s'
    examples: ['watchdog: BUG: soft lockup - CPU#2 stuck for 22s! [k3s-server:632]']
  - name: rcu-stall
    meaning: contributing
    says: a guest kernel detected an RCU stall
    anchors: ["rcu_sched ", "rcu_preempt ", "detected stall", "detected expedited stall"]
    pattern: 'rcu: INFO: rcu_\w+ (self-)?detected (expedited )?stalls?|INFO: rcu_\w+ (self-)?detected (expedited )?stalls?|rcu_\w+ kthread (starved|timer wakeup)'
    examples:
      - 'rcu: INFO: rcu_sched self-detected stall on CPU'
      - 'rcu: INFO: rcu_preempt detected stalls on CPUs/tasks:'
  - name: admission-ratio
    meaning: contributing
    says: the harness warned that the VMs request more vCPUs than the host has CPUs
    anchors: ["vCPUs, the host has", "as one), the host has"]
    pattern: 'ask for ([0-9]+ vCPUs \()?(?P<asked>[0-9]+) (vCPUs|if `auto` counts as one\)), the host has (?P<available>[0-9]+) (cores|CPUs).*oversubscribed'
    examples:
      - 'the nodes ask for 16 vCPUs, the host has 2 cores: oversubscribed 8.0 times (FM-5)'
      - 'the nodes ask for 6 vCPUs (3 if `auto` counts as one), the host has 2 cores: oversubscribed 1.5 times (FM-5)'
  - name: etcd-stays-slow
    meaning: symptom
    says: etcd requests kept taking five seconds or more
    anchors: ["took too long"]
    pattern: '(apply request took too long\W{1,6}took\W{1,6}|request .*took too long \()([0-9]+m[0-9]+|[1-9][0-9]|[5-9])(\.[0-9]+)?s\b'
    counts: {at_least: 5, within_s: 300, lasting_s: 120}
    examples: ['{"level":"warn","ts":"2026-11-21T02:34:01.924Z","msg":"apply request took too long","took":"12.1s"}']
    not_examples:
      - '{"level":"warn","ts":"2026-11-21T02:34:01.924Z","msg":"apply request took too long","took":"1.9s"}'
      - '{"level":"warn","ts":"2026-11-21T02:34:01.924Z","msg":"apply request took too long","took":"512.1ms"}'
  - name: server-answers-late
    meaning: symptom
    says: requests to the server kept timing out
    anchors: ["server is not ready: "]
    pattern: 'server is not ready: .*(context deadline exceeded|Client\.Timeout|TLS handshake timeout)'
    counts: {at_least: 3, within_s: 900, lasting_s: 120}
    examples: ['level=info msg="Waiting to retrieve agent configuration; server is not ready: context deadline exceeded"']
rules:
  - name: stuck guests
    all: [[soft-lockup, rcu-stall], [smp-warning, admission-ratio]]
    scope: lab
    last_resort: true
    confidence: medium
    because: guest CPUs were stuck on an oversubscribed host, and nothing else explains a failure
  - name: stuck guests, host unknown
    shows: symptom
    possibilities: [FM-5, HUNG-IO, EMULATOR-HANG]
    all: [[soft-lockup, rcu-stall]]
    scope: lab
    last_resort: true
    confidence: low
    because: guest CPUs were stuck, and nothing else explains a failure
  - name: overloaded server
    shows: symptom
    possibilities: [FM-5, HUNG-IO]
    all: [[etcd-stays-slow], [server-answers-late]]
    ordered: true
    within_s: 300
    scope: lab
    unless_recovered_by: [k3s-up, node-ready, node-registered, vm-test-passed]
    last_resort: true
    confidence: medium
    because: a server was overloaded for minutes; its etcd took seconds to answer while a node's requests timed out
  - name: only the warning
    all: [[smp-warning]]
    scope: lab
    last_resort: true
    none:
      - {sign: k3s-exit}
      - {sign: other-fatal}
      - {sign: go-panic}
      - {sign: vm-test-failed}
      - {sign: vm-test-passed}
      - {sign: k3s-up}
      - {sign: node-ready}
      - {sign: leader-elected}
      - {sign: guest-booted}
    confidence: low
    because: the warning is the only evidence, and it does not show that anything failed
explains: []
check: "the VMs together have more vCPUs than the host has CPUs, and `top` in a guest shows steal time"
remedy:
  - "request fewer vCPUs: `vcpus: auto` gives each VM a share of the host's CPUs"
  - run fewer labs at a time, or use a host with more CPUs
prevention:
  - a warning shows the ratio before the first VM starts
  - "`vcpus: auto`"
  - a host-wide ledger of vCPUs and memory admits, queues or refuses labs
references:
  - https://github.com/quickemu-project/quickemu/issues/779
