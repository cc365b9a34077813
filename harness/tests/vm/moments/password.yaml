name: password
profile: simple
debian_defaults: false
nodes:
  - {name: server-1, role: server, vcpus: 1, cut_first_start: {log: wrote the password}}
before_k3s:
  - files:
      - path: /etc/systemd/system/k3s-server.service.d/rejected.conf
        content: |
          [Service]
          ExecStart=
          ExecStart=sh /etc/rejected.sh
          SyslogIdentifier=k3s
      - path: /etc/rejected.sh
        content: |
          mkdir -p /etc/rancher/node
          echo $$ > /etc/rancher/node/password
          echo wrote the password
          while sleep 1; do
              echo "time=now level=info msg=\"Node password rejected, contents of '/etc/rancher/node/password' may not match\""
          done
  - run: systemctl daemon-reload
