id: LIMITS
kind: look-alike
name: an inotify, file or process limit was reached
summary: >-
  The kernel refused to allocate another inotify instance or watch, open file or process. Running several clusters or many
  containers on one machine exhausts the defaults (128 inotify instances per user).
class: resource
attribution: environment
worst_effect: machine-fails
signs:
  - name: inotify-limit
    meaning: fatal_unless_recovered
    says: no more inotify instances or watches are available
    anchors: ["notify_init", "notify_add_watch", "notify watcher", "notify resources exhausted", "file watchers reached", "directory watch: ", "create inotify", "inotify watch", "inotify instance"]
    pattern: 'inotify_init1?\W.{0,40}[Tt]oo many open files|inotify_add_watch .*(no space left on device|No space left on device)|(fs|i)notify watcher\W.{0,60}too many open files|inotify resources exhausted|limit for number of file watchers reached|[Ff]ailed to allocate directory watch: Too many open files|[Ff]ailed to create inotify|inotify (watch|instance)(es|s)?\b.{0,40}(limit|exhausted|reached)'
    # cAdvisor's warnings; they do not stop kubelet.
    unless: '^W[0-9]{4} |grep|echo '
    examples:
      - 'F0812 16:26:52.166979  111106 server.go:269] failed to run Kubelet: inotify_init: too many open files'
      - 'failed to create CRI service: failed to create cni conf monitor for default: failed to create fsnotify watcher: too many open files'
      - 'Failed to allocate directory watch: Too many open files'
      - 'Error: ENOSPC: System limit for number of file watchers reached, watch ''/src'''
  - name: open-files-limit
    meaning: fatal_unless_recovered
    says: the limit on open files was reached
    anchors: ["oo many open files"]
    pattern: '[Tt]oo many open files'
    unless: 'notify|directory watch|grep|echo '
    examples:
      - 'http: Accept error: accept tcp [::]:6443: accept4: too many open files; retrying in 1s'
      - 'OSError: [Errno 24] Too many open files'
  - name: process-limit
    meaning: fatal_unless_recovered
    says: the limit on processes or threads was reached
    anchors: ["esource temporarily unavailable", "create new OS thread", "fork rejected by pids controller", "newosproc"]
    pattern: '(pthread_create|[Ff]ork\b|fork/exec|clone|[Tt]hread).*[Rr]esource temporarily unavailable|failed to create new OS thread|fork rejected by pids controller'
    unless: 'grep|echo '
    examples:
      - 'runtime/cgo: pthread_create failed: Resource temporarily unavailable'
      - 'bash: fork: retry: Resource temporarily unavailable'
      - 'kernel: cgroup: fork rejected by pids controller in /system.slice/docker-51f0aa.scope'
      - 'runtime: failed to create new OS thread (have 14 already; errno=11)'
rules:
  - name: inotify
    all: [[inotify-limit]]
    unless_recovered_by: &up_again [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: the kernel refused an inotify instance or watch; its limit is fs.inotify.max_user_instances or max_user_watches, even if the message mentions files or space
  - name: processes
    all: [[process-limit]]
    unless_recovered_by: *up_again
    confidence: high
    because: the kernel refused to create a process or thread because a limit was reached
  - name: open files
    all: [[open-files-limit]]
    unless_recovered_by: *up_again
    confidence: medium
    because: the kernel refused to open another file because a limit was reached; some programs report the inotify instance limit this way
explains: [DISK-FULL, NOT-READY-YET, FM-1, API-SERVICE-503, VM-NO-ANSWER, START-TOO-SLOW]
looks_like: [DISK-FULL]
remedy:
  - "on the host that runs the nodes, run `sysctl -w fs.inotify.max_user_instances=8192 fs.inotify.max_user_watches=524288`, and persist it in /etc/sysctl.d"
  - "for open files, raise the unit's LimitNOFILE (1048576 in the standard unit), `ulimit -n` in the shell or CI job, or the container's `--ulimit nofile=`"
  - "for processes, raise TasksMax for the unit or slice, the pids limit for the container or pod (`--pids-limit`), kernel.pid_max, or `ulimit -u`"
remedy_if:
  - sign: inotify-limit
    name: "an inotify limit was reached"
    summary: "The kernel refused another inotify instance or watch. Running several clusters or many containers on one machine exhausts the defaults (128 instances per user)."
    remedy: &inotify
      - "on the host that runs the nodes, run `sysctl -w fs.inotify.max_user_instances=8192 fs.inotify.max_user_watches=524288`, and persist it in /etc/sysctl.d"
  - sign: open-files-limit
    pattern: 'allocate manager object|control group'
    name: systemd ran out of inotify instances
    remedy: *inotify
  - sign: process-limit
    name: "a process limit was reached"
    summary: "The kernel refused to create another process or thread."
    remedy:
      - "raise TasksMax for the unit or slice, the pids limit for the container or pod (`--pids-limit`), kernel.pid_max, or `ulimit -u`"
  - sign: open-files-limit
    name: "a limit on open files was reached"
    summary: "The kernel refused to open another file."
    remedy:
      - "raise the unit's LimitNOFILE (1048576 in the standard unit), `ulimit -n` in the shell or CI job, or the container's `--ulimit nofile=`"
      - "if the process has few files open (`ls /proc/PID/fd`), raise fs.inotify.max_user_instances, which causes the same error"
prevention:
  - the guest image raises fs.inotify.max_user_instances and max_user_watches, and its k3s units have no file or task limits
  - "`harness doctor` checks the host's inotify, file and process limits"
references:
  - https://kind.sigs.k8s.io/docs/user/known-issues/#pod-errors-due-to-too-many-open-files
