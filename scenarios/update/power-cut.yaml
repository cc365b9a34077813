name: power-cut
description: a power cut at any moment of an installation leaves a machine that boots
profile: simple
image: {disk: out/disk.img}
nodes:
  - {name: box, role: helper, memory_mib: 1024}
steps:
  - {files: [{path: /var/good.swu, from: out/good.swu}], on: box}
  - node: off
    on: box
    after: any
    during: [{run: update /var/good.swu, on: box}]
  - name: it runs the old version in slot A, or the new one in slot B
    run: if grep -w slot=a /proc/cmdline; then grep -x 1 /etc/image-version; else grep -x 2 /etc/image-version; fi
    on: box
