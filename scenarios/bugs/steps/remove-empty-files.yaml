description: k3s creates a missing key again, but not an empty one
steps:
  - name: "workaround: remove empty files before k3s starts"
    files:
      - path: /etc/systemd/system/k3s-server.service.d/empty-files.conf
        content: |
          [Service]
          ExecStartPre=-find /etc/rancher /var/lib/rancher/k3s/server -type f -empty -delete
          ExecStartPre=-find /var/lib/rancher/k3s/agent -maxdepth 1 -type f -empty -delete
