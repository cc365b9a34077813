# debian-k3s with keepalived, for a virtual address on the servers. It starts if the scenario has a file
# /etc/keepalived/keepalived.conf.
name: debian-keepalived
extends: debian-k3s

packages:
  - keepalived

units:
  enable:
    - keepalived.service
