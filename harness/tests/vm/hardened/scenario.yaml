name: hardened
profile: simple
debian_defaults: false
settle_ms: 0
token: p@s$w0rd "it's" `1` \ #:%i
k3s_config: {from: k3s}
nodes: [{name: server-1, role: server}]
steps:
  - name: the values have arrived
    run: |
      grep -F -f - /var/lib/rancher/k3s/server/token >/dev/null <<'END'
      ::server:p@s$w0rd "it's" `1` \
      END
      test -s /etc/rancher/k3s/audit.yaml
  - {k3s: configure, config: {etcd-s3-folder: 'it''s "$HOME" #2 %i \ ü'}}
  - name: so has the new one
    run: |
      tr '\0' '\n' </proc/$(systemctl show --value -p MainPID k3s-server)/cmdline >/run/arguments
      grep -Fx -f - /run/arguments <<'END'
      --etcd-s3-folder=it's "$HOME" #2 %i \ ü
      END
