# The 9p mount of fm-6. The build machine follows the harness's rule: work on a local disk, and sync only that file system. The
# last step shows that the mount still hangs whatever syncs it.
#
# On your own machine, the harness enforces the rule: it refuses a state or cache folder on 9p or drvfs before anything boots.
name: fm-6-prevented
description: "the same 9p mount; the work is on a local disk, and only that is synced"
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
  - name: write an image to the local disk, and call syncfs()
    on: builder
    run: |
      head -c 1M /dev/zero >/var/tmp/image
      sync --file-system /var/tmp/image
  - name: sync() would still hang
    on: builder
    run: |
      sync >/dev/null 2>&1 &
      until grep -q ksys_sync /proc/$!/stack; do sleep 0.2; done
      sleep 3
      grep ksys_sync /proc/$!/stack
