id: CGROUP-V1
kind: look-alike
name: the kubelet does not support cgroup v1
summary: >-
  Kubernetes 1.35 and later does not run on machines that boot with cgroup v1, such as RHEL 8 and older. On every start, the
  kubelet exits and takes k3s down with it.
class: configuration
attribution: configuration
worst_effect: k3s-exits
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
    because: the kubelet reports the unsupported cgroup version and exits
explains: [NO-MEMORY-CGROUP, NOT-READY-YET, START-TOO-SLOW]
looks_like: [NO-MEMORY-CGROUP]
remedy:
  - "check the cgroup version: `stat -fc %T /sys/fs/cgroup` prints cgroup2fs for v2 and tmpfs for v1"
  - "switch to v2 with `grubby --update-kernel=ALL --args=systemd.unified_cgroup_hierarchy=1` (or add the argument to GRUB_CMDLINE_LINUX, or to cmdline.txt on a Raspberry Pi), then reboot"
  - "as a workaround, use k3s 1.34 or older, or set `failCgroupV1: false` in the kubelet's configuration"
prevention:
  - lab guests boot with cgroup v2
references:
  - https://kubernetes.io/docs/concepts/architecture/cgroups/
