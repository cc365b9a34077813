name: power-cut
description: a cluster loses its power, and comes back
profile: simple
debian_defaults: false
settle_ms: 0
nodes:
  - {name: server-1, role: server, vcpus: 1}
  - {name: server-2, role: server, vcpus: 1}
steps:
  - name: paused
    node: pause
    on: server-1
    during:
      - {name: the default node is another, run: test $HARNESS_NODE = server-2}
  - {run: sync; touch /run/before, on: all}
  - name: power cut
    node: off
    on: all
    during:
      - host: status=0; timeout 1 ssh -F "$HARNESS_SSH_CONFIG" server-2 true || status=$?; test $status = 124
  - {run: test ! -e /run/before, on: all}
  - wait: cluster
