# For scenarios with `install`: what Ansible and k3s's install script need. In such a scenario, an image has neither k3s
# nor the units of debian-k3s.
name: debian-ansible
extends: debian-k3s

packages:
  - dbus
  - gpg
  - iputils-ping
  - python3
  - python3-apt
  - sudo
  - tzdata
  - wget

files:
  # bash also reads this file for commands over SSH, and installers append k3s's completion to it.
  - path: /root/.bashrc
    content: |
      case $- in *i*) ;; *) return ;; esac
  # A playbook that forgets these settings has to fail here, as it would on any other Debian.
  - path: /etc/sysctl.d/90-k3s.conf
    content: ""
  # An ordinary user with root's key. Id 1000 is left to playbooks.
  - path: /etc/systemd/system/ordinary-user.service
    content: |
      [Unit]
      Description=Create the user debian
      DefaultDependencies=no
      Before=ssh.service
      ConditionPathExists=!/home/debian

      [Service]
      Type=oneshot
      ExecStart=/usr/sbin/useradd --create-home --uid 2000 --groups sudo --shell /bin/bash --password * debian
      ExecStart=/bin/sh -c 'cp -r /root/.ssh /home/debian && chown -R debian: /home/debian/.ssh'

      [Install]
      WantedBy=sysinit.target
  - path: /etc/sudoers.d/debian
    mode: "0440"
    content: |
      debian ALL=(ALL:ALL) NOPASSWD: ALL

units:
  enable: [ordinary-user.service]
