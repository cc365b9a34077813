id: FM-6
kind: failure
name: sync hang on 9p/drvfs mounts (WSL2)
summary: >-
  A tool called sync() (sgdisk does after every partition table change) and hung because a 9p or drvfs mount of the Windows
  host is not responding. The build makes no progress and the task cannot be killed.
class: resource
attribution: environment
worst_effect: machine-fails
phases: [preflight, image, steps]
signs:
  - name: hung-task
    meaning: fatal_unless_recovered
    says: the kernel reports a hung task
    anchors: ["blocked for more than", "blocked in I/O wait for", "can't die for more than"]
    pattern: 'INFO: task .+:[0-9]+ (blocked (in I/O wait )?|can.t die )for more than [0-9]+ seconds'
    examples:
      - 'INFO: task sgdisk:8123 blocked for more than 120 seconds.'
      - 'INFO: task dd:410 blocked in I/O wait for more than 120 seconds.'
      - "INFO: task mount:410 can't die for more than 143 seconds."
  - name: hung-sync-task
    meaning: fatal_unless_recovered
    says: a task that calls sync() is hung
    anchors: ["blocked for more than", "blocked in I/O wait for", "can't die for more than"]
    pattern: 'INFO: task (sgdisk|gdisk|sync|parted|partprobe|mkfs[\w.]*|mke2fs|wic|qemu-img|bmaptool|dd|umount|kpartx|losetup):[0-9]+ (blocked (in I/O wait )?|can.t die )for more than [0-9]+ seconds'
    examples: ['INFO: task sync:8123 blocked for more than 120 seconds.']
    not_examples: ['INFO: task txg_sync:1351 blocked for more than 120 seconds.']
  - name: sync-stack
    meaning: symptom
    says: the hung task is in sync()
    anchors: ["ksys_sync+", "iterate_supers+", "sync_inodes_one_sb+", "sync_inodes_sb+", "sys_syncfs+", "__sync_filesystem+"]
    pattern: '\b(ksys_sync|iterate_supers|sync_inodes_one_sb|sync_inodes_sb|(__(x64|arm64)_)?sys_syncfs|__sync_filesystem)\+0x'
    examples: [' ksys_sync+0x63/0xb0']
  - name: p9-stack
    meaning: fatal_unless_recovered
    says: the task is hung in the 9p file system
    anchors: ["p9_client_", "v9fs_", "p9_virtio_", "p9_fd_"]
    pattern: '\b(p9_client_|v9fs_|p9_virtio_|p9_fd_)\w+(\.\w+)*\+0x[0-9a-f]+/0x'
    examples: [' p9_client_rpc+0x12e/0x510 [9pnet]', ' v9fs_vfs_lookup.part.0+0x109/0x150']
  - name: p9-blocked
    meaning: fatal_unless_recovered
    says: a task is waiting in the 9p file system
    anchors: ["p9_client_", "v9fs_"]
    pattern: '\[<0>\] (p9_client_|v9fs_)\w+'
    examples: ['[<0>] p9_client_rpc+0x12e/0x510']
  - name: p9-mounted
    meaning: contributing
    says: 9p or drvfs file systems are mounted
    anchors: [" type 9p", "drvfs", "nstalling v9fs", " - 9p ", "microsoft-standard-WSL", "9pnet: "]
    pattern: '\btype 9p\b|\bdrvfs\b|nstalling v9fs| - 9p |microsoft-standard-WSL2|9pnet: Installing'
    unless: 'v9fs_\w+\+0x'
    examples:
      - 'drvfs on /mnt/c type 9p (rw,noatime,aname=drvfs;path=C:\;uid=1000,gid=1000;symlinkroot=/mnt/,mmap,access=client,msize=262144,trans=virtio)'
      - 'Linux version 5.15.90.1-microsoft-standard-WSL2 (oe-user@oe-host)'
  - name: other-fs-stack
    meaning: symptom
    says: the hung task is waiting for another file system or a disk
    anchors: ["jbd2_", "ext4_", "xfs_", "btrfs_", "nfs4_", "nfs_", "zio_wait", "txg_wait", "fuse_", "blk_mq_", "cv_wait_common"]
    pattern: '\b(jbd2_|ext4_|xfs_|btrfs_|nfs4?_|zio_wait|txg_wait|fuse_|blk_mq_|cv_wait_common)\w*(\.\w+)*\+0x'
    # A frame with a question mark is a leftover on the stack, not a caller.
    unless: '\? [\w.]+\+0x'
    examples: [' jbd2_journal_commit_transaction+0x10c/0x1a20 [jbd2]']
    not_examples: [' ? ext4_file_read_iter+0x5b/0x1a0']
  - name: refused-9p
    meaning: fatal
    says: a folder is on 9p or drvfs, or syncing it does not complete
    anchors: [" is on 9p", " is on a 9p", " is on drvfs", " is on v9fs", " lies on 9p", " lies on drvfs", "syncfs", "does not complete a sync", "failed to sync the file system of "]
    pattern: '\b(is|lies) on (a )?(9p|drvfs|v9fs)\b|syncfs\b.{0,80}\b(did not (finish|return)|timed out|no answer)|does not complete a sync|failed to sync the file system of '
    examples:
      - 'preflight: the work folder /mnt/c/harness is on 9p'
      - '/mnt/c/harness lies on 9p (as a WSL drvfs or a shared folder), where syncfs can hang for good'
      - 'the file system of /mnt/c/cache does not complete a sync: no answer in 20 s'
      - 'failed to sync the file system of /mnt/c/cache: sync -f timed out after 20 s'
  - name: build-stalled
    meaning: fatal_unless_recovered
    says: a build step is making no progress
    anchors: ["no progress for", "makes no progress", "made no progress"]
    pattern: '(no progress for|makes no progress|made no progress)'
    sources: [harness, build]
    examples: ['image: build step mkfs: no progress for 120 s']
  - name: sgdisk-in-d-state
    meaning: fatal_unless_recovered
    says: sgdisk is in uninterruptible sleep
    anchors: ["sgdisk", "/bin/sync"]
    pattern: '\sD[+sl<N]*\s.*\b(sgdisk|/bin/sync)\b'
    examples: ['root      8123  0.0  0.0   5312  1920 pts/0    D+   10:02   0:00 sgdisk -o image.wic']
rules:
  - name: hung in 9p
    all: [[hung-task], [p9-stack]]
    ordered: true
    within_s: 15
    ends_wait: at-once
    confidence: high
    because: the hung task's stack is in the 9p file system
  - name: sync caller hung, 9p mounted
    all: [[p9-mounted, refused-9p], [hung-sync-task]]
    scope: lab
    none: &another_fs
      - {sign: other-fs-stack, when: any, within_s: 10}
    ends_wait: at-once
    confidence: medium
    because: a tool that calls sync() hung while 9p or drvfs file systems were mounted; the kernel reports the caller, not the mount
  - name: hung in sync, 9p mounted
    all: [[p9-mounted], [hung-task], [sync-stack]]
    scope: lab
    none: *another_fs
    confidence: medium
    because: a task hung in sync() while 9p or drvfs file systems were mounted
  - name: waits in 9p
    all: [[p9-blocked]]
    confidence: medium
    because: the kernel stack of a stalled task is in the 9p file system
  - name: sgdisk asleep, 9p mounted
    all: [[p9-mounted], [sgdisk-in-d-state]]
    scope: lab
    confidence: medium
    because: sgdisk is in uninterruptible sleep while 9p or drvfs file systems are mounted
  - name: build stalled, 9p mounted
    all: [[p9-mounted, refused-9p, p9-stack], [build-stalled]]
    scope: lab
    confidence: medium
    because: a build step stopped making progress while 9p or drvfs file systems are mounted
  - name: refused
    all: [[refused-9p]]
    measured: true
    ends_wait: at-once
    confidence: high
    because: the harness checked the folder's file system before using it
explains: [HUNG-IO]
check: "`findmnt -t 9p,drvfs` lists a mount"
remedy:
  - move the work, cache and image folders to a Linux file system (in WSL2, under /home rather than /mnt/c)
  - "run `wsl --shutdown` to clear the hung tasks"
  - in a build container, unmount any 9p mounts that it does not need
prevention:
  - work, cache and image folders on 9p, drvfs or v9fs are rejected
  - syncfs is tested on the image folder, in a child process with a timeout
  - image build steps are monitored for progress
references:
  - https://github.com/microsoft/WSL/issues/9745
