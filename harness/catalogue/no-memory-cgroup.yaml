id: NO-MEMORY-CGROUP
kind: look-alike
name: the kernel lacks the memory cgroup
summary: >-
  The kernel was built or booted without the memory cgroup (or the container has no access to it), and the kubelet cannot run
  without it. k3s (RKE2) exits immediately on every start.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: cgroup-missing
    meaning: fatal_unless_recovered
    says: the memory cgroup is unavailable
    anchors: ["find memory cgroup", "find cpuset cgroup", "find pids cgroup", "equired cgroups", "ubsystem not mounted: [", "missing controllers: ", "emory cgroup is not enabled", "CGROUPS_MEMORY", "CGROUPS_PIDS", "requested cgroup controller", "cgroup controller ", "CONFIG_MEMCG: missing", "/memory.max: no such file", "memory.limit_in_bytes: no such file"]
    pattern: '[Ff]ailed to find (memory|cpuset|pids) cgroup|pids cgroup controller not found|missing required cgroups?:.*(memory|cpuset|pids)|subsystem not mounted: \[[^\]]*(memory|cpuset)|missing controllers: [^"]*memory|memory cgroup is not enabled|CGROUPS_(MEMORY|PIDS): missing|requested cgroup controller \W*(memory|pids|cpuset|cpu)\W* is not available|cgroup controller \W*memory\W*: unavailable|CONFIG_MEMCG: missing|/sys/fs/cgroup/\S*memory\.(max|limit_in_bytes): no such file'
    # A pod's cgroup is removed when the pod ends, and the kubelet may still try to read it. From 1.36 on, it logs that as an error.
    unless: 'grep|echo |kubepods\S*[/-]pod[0-9a-f]{8}\S*/memory\.(max|limit_in_bytes): no such file'
    examples:
      - 'time="2024-02-02T08:45:29Z" level=fatal msg="failed to find memory cgroup (v2)"'
      - 'FATA[2019-03-06T10:44:24.478898501+01:00] failed to find memory cgroup, you may need to add "cgroup_memory=1 cgroup_enable=memory" to your linux cmdline'
      - '[ERROR SystemVerification]: missing required cgroups: memory'
      - 'E1121 02:44:00.101010     811 kubelet.go:1542] "Failed to start ContainerManager" err="system validation failed - Following Cgroup subsystem not mounted: [memory]"'
      - 'CGROUPS_MEMORY: missing'
      - 'time="2026-11-21T02:44:00Z" level=error msg="Shutdown request received: \"failed to start kubelet: prepare default configuration drop-in: pids cgroup controller not found\""'
      - 'crun: the requested cgroup controller `memory` is not available'
      - 'open /sys/fs/cgroup/memory/kubepods.slice/memory.limit_in_bytes: no such file or directory'
      - 'error setting cgroup config for procHooks process: openat2 /sys/fs/cgroup/docker/0d3c1f/memory.max: no such file or directory'
    not_examples:
      - 'CGROUPS_MEMORY: enabled'
      - 'E1121 02:44:00.101010     811 kubelet_pods.go:2193] "failed to read memory cgroup config for the pod" err="failed to read memory.max for cgroup /sys/fs/cgroup/kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-pod0b5e7c1a_52d4_4f0e_9a63_7d1c2e8f4b90.slice: openat2 /sys/fs/cgroup/kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-pod0b5e7c1a_52d4_4f0e_9a63_7d1c2e8f4b90.slice/memory.max: no such file or directory" podName="job-1"'
      - 'E1121 02:44:00.101010     811 kubelet_pods.go:2193] "failed to read memory cgroup config for the pod" err="failed to read memory.max for cgroup /sys/fs/cgroup/kubepods/pod0b5e7c1a-52d4-4f0e-9a63-7d1c2e8f4b90: openat2 /sys/fs/cgroup/kubepods/pod0b5e7c1a-52d4-4f0e-9a63-7d1c2e8f4b90/memory.max: no such file or directory" podName="job-1"'
      - 'E1121 02:44:00.101010     811 kubelet_pods.go:2193] "failed to read memory cgroup config for the pod" err="failed to read memory.limit_in_bytes for cgroup /sys/fs/cgroup/memory/kubepods/burstable/pod0b5e7c1a-52d4-4f0e-9a63-7d1c2e8f4b90: open /sys/fs/cgroup/memory/kubepods/burstable/pod0b5e7c1a-52d4-4f0e-9a63-7d1c2e8f4b90/memory.limit_in_bytes: no such file or directory" podName="job-1"'
  # Only k3s's own line: the bare phrase also appears in the output of tools that wait for it.
  - name: k3s-says-up
    meaning: recovery
    start: true
    says: k3s (RKE2) reports that it is up
    anchors: ["is up and running"]
    pattern: 'level=info msg=\W{0,2}(k3s|rke2|K3s|RKE2)( agent| server)? is up and running|^INFO\[[^\]]*\] +(k3s|rke2|K3s|RKE2)( agent| server)? is up and running'
    examples:
      - 'time="2026-11-21T02:37:52Z" level=info msg="k3s is up and running"'
      - 'INFO[0031] rke2 is up and running'
    not_examples:
      - 'ERRO[0051] error waiting for log line `k3s is up and running` from node'
rules:
  - name: no memory cgroup
    all: [[cgroup-missing]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered]
    ends_wait: after-allowance
    allowance_s: 30
    confidence: high
    because: the program could not find the controller; restarting it will not help
explains: [NOT-READY-YET, VM-NO-ANSWER, API-SERVICE-503]
looks_like: [FM-1]
remedy:
  - "add `cgroup_enable=memory cgroup_memory=1` to the kernel command line (Raspberry Pi: /boot/firmware/cmdline.txt, on one line; elsewhere /etc/default/grub, then update-grub), and reboot"
  - "list the available controllers with `cat /sys/fs/cgroup/cgroup.controllers` (v2) or `/proc/cgroups` (v1, enabled if the last column is 1); a custom kernel needs CONFIG_MEMCG"
  - a container (k3d, kind, Docker) uses the host's kernel, and must be privileged with access to the host's cgroups; old k3s images do not support cgroup v2
remedy_if:
  - sign: cgroup-missing
    pattern: '(find |controller \W*|: )(?P<controller>cpuset|pids)\W* (cgroup|is not)'
    name: "the {controller} cgroup is unavailable"
    summary: "The kubelet cannot run without this cgroup controller, so k3s (RKE2) exits on every start."
    remedy:
      - "the {controller} controller is unavailable: check `cat /sys/fs/cgroup/cgroup.controllers`; if it is not listed, enable it in the kernel (`cgroup_enable={controller}`, or the kernel's configuration)"
      - "in a container or a rootless unit, the host must delegate it (`Delegate=yes`)"
prevention:
  - the guest image uses a distribution kernel and systemd's cgroup v2 with the memory controller
  - "`harness doctor` reports whether the host has the memory controller"
references:
  - https://github.com/k3s-io/k3s/issues/170
  - https://github.com/k3d-io/k3d/issues/853
