# durable.yaml, with store.yaml beside it
name: durable
description: the app loses no acknowledged write in a power cut
profile: simple
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
steps:
  - apply: store.yaml
  - {run: "curl -fsS -m 5 http://server-1:30081/numbers", within: 3m}
  - {name: only the app's own writes are at risk, run: sync}
  - probe: curl -fsS -m 5 "http://server-1:30081/cgi-bin/add?$HARNESS_WRITE"
    read_back: curl -fsS -m 5 http://server-1:30081/numbers
    during: [{node: off, on: server-1, after: 1s..5s}]
