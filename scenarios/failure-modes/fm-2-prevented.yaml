# The machine of fm-2. Phase `sanitize` stops the k3s that started at boot, removes its state, and checks that both are gone.
name: fm-2-prevented
description: "the same race; phase sanitize removes the old state"
profile: simple
token: given-by-the-scenario
settle_ms: 0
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
steps:
  - name: the state had the baked-in token at boot, and now has the cluster's
    run: |
      grep -q baked-into-the-image /run/token-at-boot
      grep -q given-by-the-scenario /var/lib/rancher/k3s/server/token
