# `ci/real-k3s failures` records what the k3s under test logs when it fails. The journals are in the run folder.
name: failures
description: k3s is broken in one way after the other
profile: bonding-vlans
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
steps:
  - files: [{path: /root/cause, from: cause, mode: "0755"}]
  - {k3s: stop, on: agent-1}
  - {run: /root/cause join, on: agent-1, timeout: 40m}
  - {k3s: stop, on: server-1, always: true}
  - {run: /root/cause alone, on: all, timeout: 40m, always: true, artifacts: /root/failures/*.log}
