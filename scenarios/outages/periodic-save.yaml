name: periodic-save
description: an app that saves once a second loses no more than that in a power cut, with a margin for slow hosts
profile: simple
nodes: [{name: web, role: helper}]
steps:
  - name: start the app
    on: web
    run: touch /srv/numbers && sync && systemd-run sh -c 'while sleep 1; do sync /srv/numbers; done'
  - probe: echo $HARNESS_WRITE >> /srv/numbers
    on: web
    read_back: cat /srv/numbers
    loss_max: 5s
    during: [{node: off, on: web, after: 1s..3s}]
