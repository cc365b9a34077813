name: wrong-clock
description: a machine boots with a wrong clock, and is switched off and on
profile: simple
debian_defaults: false
nodes:
  - {name: web, role: helper, vcpus: 1, clock: -30d}
steps:
  - {host: date +%s, save_as: NOW}
  - {run: &is_behind 'test $(((NOW - EPOCHSECONDS + 43200) / 86400)) = 30', on: web}
  - {name: switched off, node: off, on: web}
  - {node: on, on: web}
  - {run: *is_behind, on: web}
