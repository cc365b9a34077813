id: DISK-FAILING
kind: look-alike
name: a disk is failing
summary: >-
  The kernel could not read or write a disk. Programs that memory-map their files (etcd's bbolt) crash with SIGBUS, file
  systems become read-only, and the cluster loses its members one by one.
class: resource
attribution: environment
worst_effect: machine-fails
signs:
  - name: disk-error
    meaning: fatal
    says: the kernel reports I/O errors on a disk
    anchors: ["I/O error, dev", "Buffer I/O error", "medium error, dev", "target error, dev", ": failed command: ", "EXT4-fs error", "XFS (", "Remounting filesystem read-only", "Aborting journal", "controller is down", "QID ", "Unrecovered read error", "Sense Key : Medium Error", "BTRFS error", "BTRFS critical", "journal commit I/O error", "QMP BLOCK_IO_ERROR"]
    pattern: '(I/O|critical medium|critical target|medium|protection) error, dev (sd|hd|vd|xvd|nvme|mmcblk|dm-)|Buffer I/O error on dev(ice)? \W?(sd|hd|vd|xvd|nvme|mmcblk|dm-|md)|ata[0-9.]+: failed command: (READ|WRITE|FLUSH)|EXT4-fs error \(device|XFS \(\S+\): .*(I/O error|[Cc]orruption)|Remounting filesystem read-only|Aborting journal on device|nvme[0-9]+: (controller is down|.*QID [0-9]+ timeout)|Unrecovered read error|Sense Key : Medium Error|BTRFS (error|critical) \(device.*(IO|I/O|corrupt)|journal commit I/O error|^QMP BLOCK_IO_ERROR\b.*"nospace":false'
    unless: 'grep|echo '
    examples:
      - 'blk_update_request: I/O error, dev sda, sector 1320448 op 0x0:(READ) flags 0x80700 phys_seg 4 prio class 0'
      - 'Buffer I/O error on dev sda1, logical block 164800, async page read'
      - 'critical medium error, dev nvme0n1, sector 81920 op 0x0:(READ) flags 0x80700 phys_seg 1 prio class 2'
      - 'EXT4-fs error (device vda1): ext4_find_entry:1463: inode #2883: comm k3s-server: reading directory lblock 0'
      - 'XFS (dm-0): log I/O error -5'
      - 'nvme nvme0: controller is down; will reset: CSTS=0xffffffff, PCI_STATUS=0xffff'
    not_examples:
      - 'blk_update_request: I/O error, dev fd0, sector 0 op 0x0:(READ) flags 0x0 phys_seg 1 prio class 0'
      - 'Buffer I/O error on dev sr0, logical block 0, async page read'
      - 'EXT4-fs (vda1): mounted filesystem with ordered data mode'
  - name: mapped-file-lost
    meaning: fatal_unless_recovered
    says: a program failed to read a memory-mapped file
    anchors: ["SIGBUS", "status=7/BUS", "unexpected fault address"]
    pattern: 'SIGBUS: bus error|code=(dumped|killed), status=7/BUS|unexpected fault address'
    unless: 'grep|echo '
    examples:
      - '[signal SIGBUS: bus error code=0x2 addr=0x7f41c2a3e000 pc=0x1b2f4c1]'
      - 'k3s.service: Main process exited, code=dumped, status=7/BUS'
  - name: io-error-in-program
    meaning: fatal_unless_recovered
    says: a program failed to read or write a file
    anchors: ["nput/output error", "disk I/O error"]
    pattern: '(read|write|open|fsync|fdatasync|sync|wal|member/snap|bbolt|snapshotter|state\.db|containerd|etcd).*[Ii]nput/output error|disk I/O error'
    unless: 'grep|echo |/dev/(fd|sr|tty)'
    examples:
      - 'level=fatal msg="starting kubernetes: preparing server: read /var/lib/rancher/k3s/server/db/etcd/member/snap/db: input/output error"'
      - 'level=error msg="error while range on /registry/health: disk I/O error"'
  # A kernel that restarts removes its virtio disks first, so remaining readers get I/O errors.
  - name: kernel-restarts
    meaning: neutral
    says: the kernel restarted or halted the machine
    anchors: ["reboot: Restarting system", "reboot: Power down", "reboot: System halted"]
    pattern: 'reboot: (Restarting system|Power down|System halted)'
    examples: ['reboot: Restarting system', 'reboot: Power down']
rules:
  - name: reported by the kernel
    all: [[disk-error]]
    none: [{sign: kernel-restarts, when: any, within_s: 5, whole: true}]
    unless_recovered_by: [vm-test-passed]
    confidence: high
    because: the kernel reports which disk it could not read or write
  - name: mapped file unreadable
    shows: symptom
    possibilities: [DISK-FAILING, DISK-FULL]
    all: [[mapped-file-lost]]
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: a program crashed while reading a memory-mapped file; either the disk failed or the file was truncated
  - name: a program could not read or write
    shows: symptom
    possibilities: [DISK-FAILING, DISK-FULL]
    all: [[io-error-in-program]]
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: reading or writing a file failed with an I/O error
explains: [FM-1, FM-2, FM-4, NOT-READY-YET, HUNG-IO, DATASTORE-CORRUPT, SLOW-DATASTORE, GUEST-PANIC, VM-NO-ANSWER, CPU-TOO-OLD, ETCD-MEMBERSHIP, NET-VLAN, OVERLAY-DEAD, API-SERVICE-503, RUNNER-LOST, START-TOO-SLOW]
looks_like: [FM-1, DATASTORE-CORRUPT]
check: "`dmesg -T | grep -i -e 'I/O error' -e ata -e nvme` shows errors, on the machine or on its host"
remedy:
  - "run `dmesg -T | grep -i -e 'I/O error' -e ata -e nvme` and `smartctl -a` on the machine; for a VM, check the host's disk too, including its free space (images may be sparse)"
  - "back up your data, replace the disk, and rejoin the member; a three-member cluster keeps running in the meantime"
remedy_if:
  - sign: disk-error
    pattern: 'dev(ice)? \W?(?P<device>x?vd[a-z]+)'
    remedy:
      - "the errors are on {device}, a virtual disk: check the host's disk, its kernel log and its free space (images may be sparse)"
      - "then check the file system, and rejoin the member if its data is damaged"
  - sign: disk-error
    pattern: '(dev(ice)? \W?|XFS \()(?P<device>[sh]d[a-z]+|nvme[0-9]+n[0-9]+)'
    remedy:
      - "run `smartctl -a /dev/{device}` and `dmesg -T | grep {device}` on the machine; for a VM, check the host's disk too, including its free space (images may be sparse)"
      - "back up your data, replace the disk, and rejoin the member; a three-member cluster keeps running in the meantime"
prevention:
  - QEMU reports a failing guest disk (BLOCK_IO_ERROR), which ends the wait
