# https://github.com/containerd/containerd/issues/5854
# Fails with: exec format error
name: unsynced-image
description: an image that was pulled just before a power cut still works
profile: bonding-vlans
k3s: release:v1.36.3+k3s1
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - name: "workaround: have containerd sync what it unpacks"
    on: agent-1
    run: |
      cd /var/lib/rancher/k3s/agent/etc/containerd && mkdir -p config-v3.toml.d
      printf 'version = 3\n[plugins."io.containerd.service.v1.diff-service"]\nsync_fs = true\n' > config-v3.toml.d/sync.toml
      systemctl restart k3s-agent
  - {name: older files are on the disk, run: sync, on: agent-1}
  - apply: web.yaml
  - {wait: pod/web, for: Ready}
  - {node: off, on: agent-1}
  - {node: on, on: agent-1}
  - {wait: pod/web, for: "{.status.containerStatuses[0].lastState.terminated}"}
  - {wait: pod/web, for: Ready, within: 30s}
