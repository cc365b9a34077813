name: damage
profile: simple
debian_defaults: false
nodes: [{name: web, role: helper, vcpus: 1}]
steps:
  - {files: [{path: /etc/rancher/ours, content: kept}], on: web}
  - node: off
    on: web
    after: {log: wrote (one|both)}
    during:
      - on: web
        run: |
          cd /etc/rancher
          echo lost > unsynced.key
          echo kept > synced.key
          sync synced.key
          logger wrote both
          sleep 1000
      - {host: exit 1, name: a step that must not start}
  - {run: grep kept /etc/rancher/ours && grep kept /etc/rancher/synced.key, on: web}
  - {run: "test -s /etc/rancher/unsynced.key || { echo failed to load /etc/rancher/unsynced.key; exit 1; }", on: web}
