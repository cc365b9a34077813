id: CGROUP-V1
kind: look-alike
name: the kubelet refuses cgroup v1
summary: >-
  Kubernetes 1.35 and later does not run on a machine that still boots with cgroup v1, as RHEL 8 and older systems do. k3s starts,
  its kubelet exits, and k3s with it, at every start.
class: configuration
attribution: configuration
signs:
  - name: cgroup-v1-refused
    meaning: fatal_unless_recovered
    says: the kubelet does not run on a host with cgroup v1
    anchors: ["using cgroup v1", "cgroup v1 support is unsupported", "failCgroupV1", "FailCgroupV1"]
    pattern: 'not run on a host using cgroup v1|cgroup v1 support is unsupported|[Ff]ailCgroupV1.{0,60}(cgroup v1|refus|not supported)'
    unless: 'maintenance mode|grep|echo '
    examples:
      - 'Error: failed to validate kubelet configuration, error: kubelet is configured to not run on a host using cgroup v1. cgroup v1 support is unsupported and will be removed in a future release'
      - 'E1216 22:40:46.002113    3121 run.go:72] "command failed" err="failed to validate kubelet configuration, error: kubelet is configured to not run on a host using cgroup v1"'
    not_examples:
      - 'W1121 02:44:00.1  1 server.go:1] "cgroup v1 support is in maintenance mode, please migrate to cgroup v2, not run on a host using cgroup v1"'
rules:
  - name: refused
    all: [[cgroup-v1-refused]]
    # k3s reports that it is up before its kubelet exits.
    unless_recovered_by: [node-ready, node-registered]
    confidence: high
    because: the kubelet names what it does not accept, and exits
explains: [NO-MEMORY-CGROUP, NOT-READY-YET, START-TOO-SLOW]
looks_like: [NO-MEMORY-CGROUP]
remedy:
  - "see what the machine has: `stat -fc %T /sys/fs/cgroup` says cgroup2fs for v2 and tmpfs for v1"
  - "boot it with v2: `grubby --update-kernel=ALL --args=systemd.unified_cgroup_hierarchy=1` (or the same in GRUB_CMDLINE_LINUX, or in cmdline.txt of a Raspberry Pi), then reboot"
  - "until then: k3s 1.34 or older, or `failCgroupV1: false` in the kubelet's configuration"
prevention:
  - guests of a lab boot with cgroup v2
references:
  - https://kubernetes.io/docs/concepts/architecture/cgroups/
