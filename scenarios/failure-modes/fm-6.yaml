# WSL2 mounts Windows drives with 9p. sync() waits for every mounted file system, so one 9p server that does not answer hangs
# each tool that calls it, as sgdisk does, even if the tool only writes to a local disk. The task cannot be killed.
#
# Mounting 9p needs root, and the hang would outlast the run. So a guest plays the build machine, and its kernel reports the hang.
name: fm-6
description: "FM-6: sync() hangs because the server of a 9p mount does not answer"
profile: simple
image: debian-9p
nodes:
  - {name: builder, role: helper, vcpus: 1, memory_mib: 512}
steps:
  - name: a 9p mount has unwritten data, and its server stops answering
    on: builder
    run: |
      mkdir -p /srv/c /mnt/c
      modprobe -a 9p 9pnet_fd
      diod --foreground --no-auth --listen 127.0.0.1:564 --export /srv/c >/var/log/diod.log 2>&1 &
      server=$!
      until mount -t 9p -o trans=tcp,aname=/srv/c,uname=root,cache=loose 127.0.0.1 /mnt/c; do sleep 0.2; done
      # The file stays open: closing it would write its data.
      (echo data; touch /run/written; exec sleep infinity) >/mnt/c/file 2>/dev/null &
      until [ -e /run/written ]; do sleep 0.2; done
      kill -STOP $server
  - name: write an image to the local disk, and call sync()
    on: builder
    run: |
      sysctl -w kernel.hung_task_timeout_secs=3 # instead of two minutes
      head -c 1M /dev/zero >/var/tmp/image
      sync
  - name: the server answers again, and sync() returns
    on: builder
    run: pkill -CONT -x diod; sync
    always: true
expect: {outcome: failure, phase: steps, mode: FM-6}
