# debian-k3s with the files that let k3s start again after a power cut. Copy them into your own image.
name: debian-power-safe
extends: debian-k3s

files:
  - path: /usr/local/sbin/prepare-k3s
    source: power-safe/prepare-k3s
    mode: "0755"
  # The install script names a server's unit k3s.service, and debian-k3s names it k3s-server.service.
  - path: /etc/systemd/system/k3s.service.d/power-safe.conf
    source: power-safe/power-safe.conf
  - path: /etc/systemd/system/k3s-server.service.d/power-safe.conf
    source: power-safe/power-safe.conf
  - path: /etc/systemd/system/k3s-agent.service.d/power-safe.conf
    source: power-safe/power-safe.conf
