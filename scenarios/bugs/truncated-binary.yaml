# No public report was found.
# Fails with: k3s-server.service exited
name: truncated-binary
description: a server starts after a power cut just after k3s has unpacked its programs, as it does in an upgrade
profile: simple
k3s: release:v1.36.3+k3s1
nodes:
  - {name: server-1, role: server}
steps:
  - name: "workaround: remove damaged programs before k3s starts"
    run: |
      mkdir -p /etc/systemd/system/k3s-server.service.d
      cat > /etc/systemd/system/k3s-server.service.d/check-programs.conf <<'END'
      [Service]
      ExecStartPre=-sh -c 'cd -P /var/lib/rancher/k3s/data/current && { env -C bin sha256sum -c --quiet .sha256sums || rm -r $$PWD; }'
      END
      systemctl daemon-reload
  - k3s: stop
  - {name: k3s has to unpack its programs again, run: rm -r /var/lib/rancher/k3s/data && sync}
  - node: off
    on: server-1
    after: {log: Successfully reconciled}
    during: [{k3s: start}]
