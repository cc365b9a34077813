# For scenarios with `install`: what Ansible and k3s's install script need. In such a scenario, an image has neither k3s
# nor the units of debian-k3s.
name: debian-ansible
extends: debian-k3s

packages:
  - python3
  - python3-apt
  - sudo

files:
  # bash also reads this file for commands over SSH, and installers append k3s's completion to it.
  - path: /root/.bashrc
    content: |
      case $- in *i*) ;; *) return ;; esac
