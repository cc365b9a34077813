name: machine-faults
description: faults of one machine, each also checked from inside
profile: simple
debian_defaults: false
nodes:
  - {name: web, role: helper, vcpus: 1}
steps:
  - name: starved
    starve: 30%
    on: web
    during:
      - name: starved more
        starve: 15%
        on: web
        during:
          - run: &stands_still |
              gaps=0 last=${EPOCHREALTIME/./} end=$((SECONDS + 60))
              while ((gaps < 3 && SECONDS < end)); do
                now=${EPOCHREALTIME/./}
                if ((now - last > 150000)); then gaps=$((gaps + 1)); fi
                last=$now
              done
              test $gaps = 3
            on: web
      - {name: still starved, run: *stands_still, on: web}

  - run: read -r up _ </proc/uptime; echo $((EPOCHSECONDS - ${up%.*}))
    on: web
    save_as: BOOTED
  - {run: logger mark-before-pause, on: web}
  - name: paused
    node: pause
    on: web
    during:
      - host: status=0; timeout 6 ssh -F "$HARNESS_SSH_CONFIG" web true || status=$?; test $status = 124
  - name: the uptime lacks the pause
    run: logger mark-after-pause; read -r up _ </proc/uptime; test $((EPOCHSECONDS - ${up%.*} - BOOTED)) -ge 4
    on: web

  - {host: date +%s, save_as: NOW}
  - name: ahead
    clock: +1h
    on: web
    during:
      - name: behind
        clock: -400d
        on: web
        during:
          - {run: 'logger mark-behind; test $(((NOW - EPOCHSECONDS) / 86400)) = 399', on: web}
      - {run: 'logger mark-ahead; test $(((EPOCHSECONDS - NOW + 10) / 3600)) = 1', on: web}
  - {run: 'logger mark-right; test $(((EPOCHSECONDS - NOW) / 1800)) = 0', on: web}
