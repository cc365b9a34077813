name: lost-password
description: fails, because the new image does not keep /etc/rancher on the data partition
profile: simple
image: {disk: out/disk.img}
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
steps:
  - {files: [{path: /var/forgetful.swu, from: out/forgetful.swu}], on: agent-1}
  - node: must-reboot
    on: agent-1
    during: [{run: update /var/forgetful.swu && systemctl reboot, on: agent-1}]
  - wait: cluster
