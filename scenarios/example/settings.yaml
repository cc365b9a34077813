# settings.yaml
name: settings
profile: simple
nodes: [{name: web, role: helper}]
steps:
  - on: web
    files:
      - path: /etc/app/start
        content: |
          cd /etc/app
          test -e settings || { echo on > settings; logger created the settings; }
          grep on settings || { echo failed to parse /etc/app/settings; exit 1; }
  - {node: off, on: web, after: any, during: [{run: sh /etc/app/start, on: web}]}
  - {run: sh /etc/app/start, on: web}
