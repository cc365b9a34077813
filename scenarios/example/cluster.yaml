# cluster.yaml, with app.yaml beside it
name: cluster
description: the app answers on every node, even with a cable unplugged
profile: bonding-vlans                  # two switches, a bond over both, VLANs
registries: [docker.io]                 # nodes pull images through this machine, which caches them
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
steps:                                  # these run once the cluster has formed
  - apply: app.yaml                     # a web server behind a NodePort Service
  - {wait: deployment/app, for: Available, within: 3m}
  - name: the app answers
    run: curl -fsS -m 5 http://$HARNESS_NODE:30080
    on: all
    within: 1m                          # retried until it succeeds
    expect: {output: hello}
  - probe: curl -fsS -m 5 http://$HARNESS_NODE:30080    # repeated while the steps under `during` run
    on: all
    outage_max: 10s                     # how long the app may be unavailable
    during:
      - unplug: eth1
        on: server-1
        during:
          - {name: the app still answers, run: "curl -fsS -m 5 http://$HARNESS_NODE:30080", on: all, within: 30s}
