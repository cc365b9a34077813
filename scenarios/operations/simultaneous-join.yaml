name: simultaneous-join
description: two servers join the first at the same moment
profile: simple
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server, joins: later}
  - {name: server-3, role: server, joins: later}
steps:
  - {k3s: join, on: servers, at_once: true}
  - wait: cluster
