name: power-cut-unsynced
description: fails, because the bundle switches to the new slot before it has synced it
profile: simple
image: {disk: out/disk.img}
nodes:
  - {name: box, role: helper, memory_mib: 1024}
steps:
  - {files: [{path: /var/unsynced.swu, from: out/unsynced.swu}], on: box}
  - node: off
    on: box
    after: any
    during:
      # Linux writes a device back when its last user closes it. Here another program has it open, as udev may.
      - {run: update /var/unsynced.swu 3< /dev/disk/by-partlabel/root-b, on: box}
  - name: it runs the old version in slot A, or the new one in slot B
    run: if grep -w slot=a /proc/cmdline; then grep -x 1 /etc/image-version; else grep -x 2 /etc/image-version; fi
    on: box
