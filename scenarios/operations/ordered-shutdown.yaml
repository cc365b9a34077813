name: ordered-shutdown
description: three servers are shut down one after the other, and switched on later
profile: simple
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: server-3, role: server}
steps:
  - {node: shutdown, on: server-3, shutdown_max: 2m}
  - {node: shutdown, on: server-2, shutdown_max: 2m}
  - {node: shutdown, on: server-1, shutdown_max: 2m}
  - {node: on, on: all}
  - wait: cluster
