name: moments
profile: simple
debian_defaults: false
settle_ms: 0
nodes:
  - {name: server-1, role: server, vcpus: 1, cut_first_start: 0s}
  - {name: agent-1, role: agent, vcpus: 1, joins: later}
steps:
  - {node: off, on: agent-1, after: 0s, during: [{k3s: join, on: agent-1}]}
  - {run: sync, on: all}
  - name: the part on another node goes on
    node: off
    on: agent-1
    after: {log: has begun}
    during: [{run: logger has begun; sleep 15; touch /run/ended, on: all}]
  - {run: test -e /run/ended, on: server-1}
  - {partition: agent-1, after: 0s, for: 1s, during: [{k3s: restart, on: agent-1}]}
  - {node: pause, on: agent-1, after: 0s, for: 200ms, during: [{host: sleep 1}, {run: "true", on: agent-1}]}
  - wait: cluster
