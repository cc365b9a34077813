id: OOM-KILLED
kind: look-alike
name: out of memory
summary: >-
  Memory ran out, and the kernel, a memory limit or the kubelet killed k3s (RKE2, etcd), QEMU or another virtual machine
  monitor, or the job itself.
class: resource
attribution: environment
worst_effect: machine-fails
signs:
  - name: oom-kill
    meaning: fatal
    says: the kernel killed a process for lack of memory
    effect: k3s-exits
    sources: [systemd, kernel]
    anchors: ["ut of memory: Kill", "oom-kill:", "killed by the OOM killer", "result 'oom-kill'", "emory cgroup out of memory"]
    # A container can hit its own memory limit while the node has plenty, so a kill within a memory cgroup only counts if it
    # hits a virtual machine monitor.
    pattern: 'Out of memory:? Kill(ed)? process [0-9]+ \((k3s|rke2|etcd|containerd|kubelet|kube-(apiserver|controller|scheduler|proxy))|ut of memory:? Kill(ed)? process [0-9]+ \((qemu|firecracker|cloud-hyperviso|CPU [0-9]+/KVM)|(k3s|rke2|etcd)\S*\.service: (A process of this unit has been killed by the OOM killer|Failed with result ''oom-kill'')|oom-kill:.*global_oom.*task=(k3s|rke2|etcd|containerd|kubelet|kube-(apiserver|controller|scheduler|proxy))|oom-kill:.*task=(qemu|firecracker|cloud-hyperviso|CPU [0-9]+/KVM)'
    examples:
      - 'Out of memory: Killed process 632 (k3s-server) total-vm:1234kB, anon-rss:1kB'
      - "k3s.service: Failed with result 'oom-kill'."
      - 'Memory cgroup out of memory: Killed process 10601 (qemu-system-x86) total-vm:5123456kB, anon-rss:4194304kB'
      - 'oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=job,mems_allowed=0,oom_memcg=/job,task_memcg=/job,task=firecracker,pid=89175,uid=1000'
      - 'oom-kill:constraint=CONSTRAINT_NONE,nodemask=(null),cpuset=/,mems_allowed=0,global_oom,task_memcg=/system.slice/k3s.service,task=k3s-server,pid=632,uid=0'
    not_examples:
      - 'Memory cgroup out of memory: Killed process 999 (java) total-vm:1kB'
      - 'Memory cgroup out of memory: Killed process 4711 (kubectl) total-vm:1kB'
      - 'Memory cgroup out of memory: Killed process 4712 (etcd) total-vm:1kB'
      - 'Out of memory: Killed process 4713 (kube-rbac-proxy) total-vm:1kB'
      - 'oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=a.scope,mems_allowed=0,oom_memcg=/kubepods.slice/a.scope,task_memcg=/kubepods.slice/a.scope,task=etcd,pid=4712,uid=0'
  - name: oom-invoked
    meaning: symptom
    says: a virtual machine monitor or a node's core services ran out of memory
    anchors: ["invoked oom-killer", "emory cgroup out of memory"]
    pattern: '(k3s|rke2|containerd|qemu|kubelet|kube-apiserver|kube-controller|kube-scheduler|kube-proxy|firecracker|cloud-hyperviso|CPU [0-9]+/KVM)[\w./-]* invoked oom-killer|emory cgroup out of memory: Kill(ed)? process [0-9]+ \((k3s|rke2|kubelet)'
    examples:
      - 'firecracker invoked oom-killer: gfp_mask=0x6200ca(GFP_HIGHUSER_MOVABLE), nodemask=(null), order=0, oom_score_adj=0'
      - 'CPU 2/KVM invoked oom-killer: gfp_mask=0xcc0(GFP_KERNEL), order=0, oom_score_adj=872'
      - 'Memory cgroup out of memory: Killed process 1821 (k3s-server) total-vm:1kB'
    not_examples:
      - 'kubectl invoked oom-killer: gfp_mask=0xcc0(GFP_KERNEL), order=0, oom_score_adj=872'
  - name: oom-reported
    meaning: fatal_unless_recovered
    says: a process was killed for lack of memory
    anchors: ["OOMKilled", "OOM encountered", "ow on resource: memory", "NodeHasInsufficientMemory", "emory used", "emory pressure", "ystemd-oomd"]
    pattern: '\bOOMKilled\b|[Ss]ystem OOM encountered|low on resource: memory|NodeHasInsufficientMemory|[Kk]illed \S+ due to memory (used|pressure)'
    # A harness step reports a container that was killed at its own limit. That is not a node problem either.
    unless: '"?OOMKilled"?: ?(false|null)|grep|echo |pod \S+( on \S+)?: container \S+ (waits|exited) '
    examples:
      - '{"terminated":{"exitCode":137,"reason":"OOMKilled","startedAt":"2026-11-21T02:40:00Z"}}'
      - '      Reason:       OOMKilled'
      - 'The node was low on resource: memory. Threshold quantity: 100Mi, available: 63212Ki.'
      - 'systemd-oomd[412]: Killed /system.slice/k3s.service due to memory used (1946157056) / total (2012336128) and swap used (0) / total (0) being more than 90.00%'
    not_examples:
      - '        "OOMKilled": false,'
      - 'last seen: pod web-1 on agent-1: container web waits (it exited 137 before: OOMKilled): CrashLoopBackOff'
  - name: memory-refused
    meaning: fatal_unless_recovered
    says: the kernel could not allocate memory for a program
    anchors: ["annot allocate memory", "untime: out of memory", "untime: cannot allocate memory", "atal error: out of memory", "not set up guest memory"]
    pattern: 'cannot set up guest memory|runtime: (out of memory|cannot allocate memory)|fatal error: out of memory|(fork/exec \S+|fork|clone|mmap)[^"]{0,60}: [Cc]annot allocate memory'
    examples:
      - "qemu-system-x86_64: cannot set up guest memory 'pc.ram': Cannot allocate memory"
      - 'fatal error: runtime: out of memory'
      - 'fork/exec /usr/local/bin/k3s: cannot allocate memory'
  - name: killed-by-nobody
    meaning: fatal_unless_recovered
    says: a process was killed for an unknown reason
    anchors: ["code 137", "xitCode", "xit status 137", "status=137", "ignal: killed", "Killed   ", "xit Code:    137", "awaiting completion: process killed", "xited with status 137"]
    pattern: '[Ee]xit(ed)? (with )?(code|status):?:? ?\(?137\b|[Ee]xit ?[Cc]ode\W{1,6}137\b|status=137\b|qemu.{0,80}signal: killed|line [0-9]+: +[0-9]+ Killed  |QEMU unexpectedly exited .*process killed'
    unless: 'docker (kill|stop)|grep|echo '
    examples:
      - '##[error]Process completed with exit code 137.'
      - './run.sh: line 41:  7120 Killed                  qemu-system-x86_64 -m 8192'
      - '    QEMU unexpectedly exited while awaiting completion: process killed'
rules:
  - name: killed for memory
    all: [[oom-kill]]
    ends_wait: at-once
    confidence: high
    because: the kernel reports which process it killed
  - name: allocation failed
    all: [[memory-refused]]
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: the kernel refused a program's memory allocation
  - name: memory limit reported
    all: [[oom-reported, oom-invoked]]
    unless_recovered_by: [node-ready, pods-run, vm-test-passed]
    last_resort: true
    confidence: medium
    because: a memory limit was reported as exceeded, and the evidence shows no earlier failure
  - name: status 137
    shows: symptom
    possibilities: [OOM-KILLED, RUNNER-LOST]
    all: [[killed-by-nobody]]
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    last_resort: true
    confidence: low
    because: status 137 means an external SIGKILL, most often but not always from a memory limit; check the kernel log for that time
explains: [FM-1, FM-4, NOT-READY-YET, GUEST-PANIC, VM-NO-ANSWER, RUNNER-LOST, API-SERVICE-503, START-TOO-SLOW]
looks_like: [FM-1]
check: "`dmesg -T | grep -i 'killed process'` has a line at that time, on the machine or on its host"
remedy:
  - "find out what was killed: run `dmesg -T | grep -i -e oom -e 'killed process'` on the machine (for a VM, also on its host) or `kubectl describe pod` for a container, and check the CI job's memory limit"
  - "give the VM more memory, or run fewer VMs at a time; a k3s server with etcd needs 2 GiB (RKE2: 4 GiB)"
  - "if a VM runs in a container or cgroup, the limit must cover its memory plus a few hundred MiB for QEMU or Firecracker"
remedy_if:
  - sign: oom-kill
    pattern: 'cgroup out of memory: Kill(ed)? process [0-9]+ \((?P<process>[\w.-]+)\)'
    remedy:
      - "{process} was killed at the memory limit of its cgroup: raise the limit of the container or CI job; for a VM it must cover the guest's memory plus a few hundred MiB"
  - sign: memory-refused
    pattern: 'set up guest memory'
    remedy:
      - "the host cannot provide the VM's memory: give the VM less, run fewer VMs at a time, or check the host's huge pages if the VM uses them"
  - sign: oom-reported
    pattern: 'OOMKilled'
    remedy:
      - "a container was killed at its memory limit, or because its node ran out: compare the limit in `kubectl describe pod` (or `docker inspect`) with what the program needs, and read `dmesg -T` on the node"
      - "if the container runs a VM, its limit must cover the guest's memory plus a few hundred MiB for QEMU or Firecracker"
prevention:
  - a host-wide ledger admits, queues or refuses labs based on the memory they request
  - a kernel message about a killed QEMU or k3s ends a wait immediately
