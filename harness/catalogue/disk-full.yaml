id: DISK-FULL
kind: look-alike
name: no space left
summary: >-
  A file system is full, or so nearly full that the kubelet evicts pods and accepts no new ones (disk
  pressure).
class: resource
attribution: environment
worst_effect: machine-fails
signs:
  - name: no-space
    meaning: fatal
    says: there is no space left
    anchors: ["o space left on device"]
    pattern: '(level=(fatal|error)|^(FATA|ERRO)\[|"level":"(fatal|panic|error)"|panic:|etcdserver|wal|qemu-).*no space left on device|No space left on device|\b(write|mkdir|open|create|copy|symlink|truncate|fsync) \S+: no space left on device'
    unless: 'inotify|fsnotify|/sys/fs/cgroup'
    examples:
      - '{"level":"panic","ts":"2026-11-21T02:44:00.1Z","caller":"wal/wal.go:1","msg":"failed to save","error":"write /var/lib/rancher/k3s/server/db/etcd/member/wal/0.tmp: no space left on device"}'
      - 'QMP BLOCK_IO_ERROR {"action":"stop","device":"","node-name":"#block127","nospace":true,"operation":"write","reason":"No space left on device"}'
      - 'Error processing tar file(exit status 1): write /usr/local/bin/k3s: no space left on device'
    not_examples:
      - 'level=error msg="inotify_add_watch /sys/fs/cgroup/kubepods: no space left on device"'
  - name: disk-pressure
    meaning: fatal_unless_recovered
    says: a node is low on disk space and is evicting pods
    anchors: ["HasDiskPressure", "kubernetes.io/disk-pressure", "resource: ephemeral-storage", "resource: nodefs", "resource: imagefs", "resource: inodes", "attempting to reclaim", "FreeDiskSpaceFailed", "DiskPressure  ", "[DiskPressure", "garbage collect required amount"]
    pattern: 'NodeHasDiskPressure|(untolerated|had) taint.{0,8}node\.kubernetes\.io/disk-pressure|low on resource: (ephemeral-storage|nodefs|imagefs|inodes)|attempting to reclaim\W+(resourceName=\W*)?ephemeral-storage|FreeDiskSpaceFailed|\bDiskPressure +True|condition: \[DiskPressure|garbage collect required amount of images'
    # The kubelet has no statistics yet when it starts.
    unless: 'grep|echo |invalid capacity 0|failed to get imageFs info|data in memory cache'
    examples:
      - 'Event occurred" object="server-1" kind="Node" reason="NodeHasDiskPressure"'
      - '0/1 nodes are available: 1 node(s) had untolerated taint {node.kubernetes.io/disk-pressure: }'
      - 'The node was low on resource: ephemeral-storage. Threshold quantity: 1Gi, available: 812Mi.'
      - 'I1121 02:44:00.1     532 eviction_manager.go:366] "Eviction manager: attempting to reclaim" resourceName="ephemeral-storage"'
      - '  DiskPressure     True    Sat, 21 Nov 2026 02:44:00 +0000   KubeletHasDiskPressure   kubelet has disk pressure'
    not_examples:
      - '                             node.kubernetes.io/disk-pressure:NoSchedule op=Exists'
      - 'Node server-1 status is now: NodeHasNoDiskPressure'
  - name: disk-pressure-over
    meaning: recovery
    says: a node has enough disk space again
    anchors: ["HasNoDiskPressure", "disk pressure is over"]
    pattern: 'NodeHasNoDiskPressure|KubeletHasNoDiskPressure'
    examples: ['Node server-1 status is now: NodeHasNoDiskPressure']
rules:
  - name: full
    all: [[no-space]]
    # A node may be Ready, and without disk pressure, while a file system is full.
    unless_recovered_by: [k3s-says-up, vm-test-passed]
    confidence: medium
    because: a write failed for lack of space
  - name: disk pressure
    worst_effect: pods-fail
    all: [[disk-pressure]]
    unless_recovered_by: [disk-pressure-over, vm-test-passed]
    confidence: medium
    because: free disk space fell below the kubelet's threshold (by default 85 % used for images, 10 % free for pods)
explains: [FM-1, NOT-READY-YET, IMAGE-PULL, API-SERVICE-503, SLOW-DATASTORE, START-TOO-SLOW]
looks_like: [FM-1]
check: "`df -h` or `df -i` shows a full file system, on the machine or on its host"
remedy:
  - free up space (check `df -h` and `df -i`, for a VM also on its host), or enlarge the root disk
  - "on a node, remove unused images with `k3s crictl rmi --prune`"
  - "on a node, move old logs and snapshots to another machine, from /var/log/pods and /var/lib/rancher/k3s/server/db/snapshots; on a CI runner, remove unused preinstalled software"
remedy_if:
  - sign: no-space
    pattern: '(^|[\s''"=])(?P<dir>/run|/dev/shm)/[^\s:]*: ([\w ]+: )?[Nn]o space left'
    remedy:
      - "{dir} is usually a tmpfs, whose size does not depend on the disk: check `df -h {dir}` and `df -i {dir}`, and find what fills it with `du -xh {dir} | sort -h | tail`"
      - "enlarge it with `mount -o remount,size=SIZE {dir}`, or move what fills it to a disk"
  - sign: no-space
    pattern: '(?P<dir>/var/lib/kubelet)/pods/\S+~(projected|secret)/'
    remedy:
      - "this volume is kept in memory and counts against the pod's memory limit: raise that limit or the volume's sizeLimit, and check `df -h {dir}` on the node"
  - sign: no-space
    pattern: '(^|[\s''"=])(?P<dir>/var/lib/rancher)/[^\s:]*: ([\w ]+: )?[Nn]o space left'
    remedy:
      - "check `df -h {dir}` and `df -i {dir}`, and enlarge that file system or free space on it"
      - "remove unused images with `k3s crictl rmi --prune`"
      - "move old snapshots in /var/lib/rancher/k3s/server/db/snapshots to another machine"
  - sign: no-space
    pattern: 'processing tar file|(register|extract) layer|ApplyLayer|/var/lib/(docker|containerd)/'
    remedy:
      - "the image store is full: check `df -h` and `df -i` for /var/lib/docker or /var/lib/containerd, remove unused images (`docker system prune`), or enlarge that file system"
      - "on a node, remove unused images with `k3s crictl rmi --prune`"
  - sign: no-space
    pattern: '(^|[\s''"=])(?P<dir>(/[\w.@+-]+){1,4})/[^\s:]*: ([\w ]+: )?[Nn]o space left'
    remedy: &free_there
      - "the file system of {dir} is full: check `df -h {dir}` and `df -i {dir}` on the machine that wrote this line, then free space there, enlarge it, or write elsewhere"
  - sign: no-space
    pattern: 'No space left on device ?: \W?(?P<dir>(/[\w.@+-]+){1,4})/'
    remedy: *free_there
  - sign: no-space
    pattern: 'BLOCK_IO_ERROR'
    remedy:
      - "the host has no space for the VM's disk image, which grows as the guest writes: check `df -h` on the host"
  - sign: no-space
    remedy:
      - "check `df -h` and `df -i` on the machine that wrote this line (for a VM, also on its host), then free space or enlarge the disk"
