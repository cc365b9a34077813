name: probe
description: probes of a web server that stops for a known time
profile: simple
debian_defaults: false
nodes:
  - {name: web, role: helper, vcpus: 1, memory_mib: 512}
  - {name: client, role: helper, vcpus: 1, memory_mib: 512}
steps:
  - run: |
      echo up > /srv/index.html
      # A stopped server takes connections, but does not answer. The script prints two times in hundredths of a second:
      # until the server runs again, and until it has worked off those connections.
      cat > /srv/stop <<'END'
      read -r pid < /run/httpd.pid
      kill -STOP "$pid"; read -r from _ < /proc/uptime
      sleep "$1"
      kill -CONT "$pid"; read -r to _ < /proc/uptime
      exec 3<> /dev/tcp/127.0.0.1/80; printf 'GET / HTTP/1.0\r\n\r\n' >&3; read -r _ <&3; read -r back _ < /proc/uptime
      echo $((${to/./} - ${from/./})) $((${back/./} - ${from/./}))
      END
      busybox httpd -f -h /srv > /dev/null 2>&1 &
      echo $! > /run/httpd.pid
    on: web
  - {run: 'curl -fsS -m 5 http://web', on: client, within: 30s}
  - name: no outage
    probe: curl -fsS "http://$SERVER" && test "$HARNESS_NODE" = client
    on: client
    environment: [SERVER=web]
    every: 1s
    outage_max: 30s
    during: [{run: sleep 6, on: web}]
  - name: attempts fail
    probe: curl -fsS -m 3 http://web
    on: client
    outage_max: 60s
    during: [{run: sleep 2; . /srv/stop 8, on: web}]
  - name: attempts hang
    probe: curl -fsS http://web
    on: client
    timeout: 1m
    every: 500ms
    during: [{run: sleep 2; . /srv/stop 8, on: web}]
  - name: too long
    probe: curl -fsS http://web
    on: client
    timeout: 500ms
    outage_max: 4s
    during:
      - {unplug: eth1, on: web, during: [{run: sleep 10, on: web}]}
  - name: the probe stalls, and then dies
    always: true
    probe: 'true'
    on: client
    outage_max: 3s
    during:
      - run: |
          shell=$(pgrep --oldest --full 'harness_[a]ttempt')
          folder=$(echo /run/*probe*.d)
          kill -STOP "$shell"; sleep 5; kill -CONT "$shell"; sleep 2; kill -KILL "$shell"
          # The next shell removes that folder, and creates a file for its first attempt.
          until [ ! -e "$folder" ] && compgen -G '/run/*probe*.d/0'; do sleep 0.2; done
        on: client
  - name: never good
    always: true
    probe: sleep 1000 & curl -fsS http://web/missing
    on: client
    during: [{name: not reached, run: 'true', on: web}]
  - name: the probe ends before it is restarted
    always: true
    probe: 'true'
    on: client
    during: [{run: "pkill -KILL --oldest --full 'harness_[a]ttempt'; exit 1", on: client}]
  - name: nothing remains
    always: true
    run: |
      if compgen -G '/run/*probe*' || pgrep -a 'curl|sleep' || pgrep -af 'harness_[a]ttempt'; then exit 1; fi
    on: client
