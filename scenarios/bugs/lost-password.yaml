# No public report of this cause was found.
# Fails with: the power cut of step 2
name: lost-password
description: an agent joins after a power cut just after it has registered its password
profile: simple
k3s: release:v1.36.3+k3s1
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, joins: later}
steps:
  - name: "workaround: save a password and remove empty keys before k3s starts"
    on: agent-1
    run: |
      cat > /etc/prepare-k3s.sh <<'END'
      umask 077
      mkdir -p /etc/rancher/node /var/lib/rancher/k3s/agent
      [ -s /etc/rancher/node/password ] || cat /proc/sys/kernel/random/uuid > /etc/rancher/node/password
      find /var/lib/rancher/k3s/agent -maxdepth 1 -type f -empty -delete
      sync
      END
      mkdir -p /etc/systemd/system/k3s-agent.service.d
      printf '[Service]\nExecStartPre=sh /etc/prepare-k3s.sh\n' > /etc/systemd/system/k3s-agent.service.d/prepare.conf
      systemctl daemon-reload
  - node: off
    on: agent-1
    after: {log: Logging containerd to}
    during: [{k3s: join, on: agent-1}]
