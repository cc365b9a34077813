# The machine starts k3s at boot, which encrypts its datastore with a baked-in token. The harness stops that k3s, and starts it
# with the cluster's token. Stopping is not enough: k3s cannot decrypt the old data, and exits at every start.
name: fm-2
description: "FM-2: k3s starts at boot with a baked-in token, and then rejects the cluster's"
profile: simple
token: given-by-the-scenario
without: [sanitize] # the prevention is off
nodes:
  - {name: server-1, role: server, vcpus: 1}
files:
  # As in an image that enables k3s, with a token of its own.
  - {path: /etc/systemd/system/multi-user.target.d/k3s.conf, content: "[Unit]\nWants=k3s-server.service\n"}
  - path: /etc/systemd/system/k3s-server.service.d/30-baked.conf
    content: |
      [Service]
      Environment=K3S_TOKEN=baked-into-the-image K3S_ARGS=--cluster-init
  # The harness always loses the race: sshd starts only when that k3s has written its state.
  - path: /etc/systemd/system/ssh.service.d/late.conf
    content: |
      [Service]
      TimeoutStartSec=infinity
      ExecStartPre=/bin/sh -c 'until cp /var/lib/rancher/k3s/server/token /run/token-at-boot 2>/dev/null; do sleep 1; done'
before_k3s:
  - name: the k3s that started at boot is up
    run: systemctl is-active k3s-server
    within: 2m
expect: {outcome: failure, phase: primary, mode: FM-2}
