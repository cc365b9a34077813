# debian-k3s with the files that let k3s survive a power cut at any moment. Copy them into your own image.
name: debian-power-safe
extends: debian-k3s

files:
  - path: /usr/local/sbin/prepare-k3s
    source: power-safe/prepare-k3s
    mode: "0755"
  # For k3s-server.service and k3s-agent.service. The install script's k3s.service needs it in k3s.service.d.
  - path: /etc/systemd/system/k3s-.service.d/power-safe.conf
    source: power-safe/power-safe.conf
  - path: /var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.tmpl
    source: power-safe/config-v3.toml.tmpl
