# `ci/real-k3s defects` runs it. A step named `finds TEXT` has to fail with that text, and all others have to pass.
name: defects
description: "`wait: cluster` names one defect after the other, and passes once they are repaired"
profile: bonding-vlans
registries: [docker.io]
disable: [metrics-server]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent}
  - {name: helper-1, role: helper}
steps:
  - {include: reported-defects.yaml, always: true}
  - {include: app-defects.yaml, always: true}
  - {include: defects.yaml, always: true}
  - {include: harmless.yaml, always: true}
