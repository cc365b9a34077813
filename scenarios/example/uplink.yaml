name: uplink
description: the app comes back after a reboot while the site has no uplink
profile: bonding-vlans
registries: [docker.io]
internet: true
nodes:
  - {name: server-1, role: server}
steps:
  - apply: app.yaml
  - {wait: deployment/app, for: Available, within: 3m}
  - uplink: off                         # no internet, and no registry: `imagePullPolicy: Always` would fail here
    during:
      - {node: reboot, on: server-1}
      - name: the app is back
        run: curl -fsS -m 5 http://$HARNESS_NODE:30080
        within: 3m
        expect: {output: hello}
  - name: this machine reaches it, too
    host: curl -fsS --proxy "$HARNESS_PROXY" http://server-1:30080
    expect: {output: hello}
