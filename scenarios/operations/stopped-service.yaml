name: stopped-service
description: the service of k3s is stopped and started again, and its containers go on
profile: simple
nodes:
  - {name: server-1, role: server}
steps:
  - {k3s: stop, keep_containers: true}
  - {run: "! systemctl is-active k3s-server"}
  - k3s: start
  - wait: cluster
