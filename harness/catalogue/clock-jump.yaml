id: CLOCK-JUMP
kind: look-alike
name: the clock jumped
summary: >-
  A machine's clock was set far forwards or backwards while it ran: a VM restored from a snapshot, a host that was asleep, or a first
  NTP step long after the start. Leases, tokens and certificates are judged by it.
class: timing
attribution: environment
signs:
  - name: clock-stepped
    meaning: symptom
    says: the clock was set by seconds or more
    anchors: ["ime jumped ", "ystem clock was stepped", "ystem clock wrong by", "step-systime", "time stepped by", "ime has been changed", "ime jump detected", "PM: suspend exit", "lock: time jumped", "time reset "]
    pattern: 'Time jumped (backwards|forwards)|System clock was stepped by -?([3-9]|[0-9]{2,})[0-9]*\.|System clock wrong by -?([3-9]|[0-9]{2,})[0-9]*\.|(time stepped by|time reset|step-systime) [+-]?([3-9]|[0-9]{2,})[0-9]*\.|\bTime has been changed\b|time jump detected|PM: suspend exit|clock: time jumped'
    examples:
      - 'chronyd[611]: System clock was stepped by 7203.114120 seconds'
      - 'chronyd[611]: System clock wrong by -86400.112 seconds'
      - 'systemd-journald[214]: Time jumped backwards, rotating.'
      - 'ntpd: time stepped by 7203.1 s'
    not_examples:
      - 'chronyd[611]: System clock wrong by 0.412120 seconds'
  - name: clocks-differ
    meaning: contributing
    says: etcd's members have different clocks
    anchors: ["clock difference against peer", "high clock drift"]
    pattern: 'clock difference against peer \S+ is too high \[(-?[0-9]+(h|m[0-9]|m[^s])|-?([3-9]|[0-9]{2,})[0-9]*(\.[0-9]+)?s)|prober found high clock drift.*"clock-drift":"-?([0-9]+(h|m[0-9]|m[^s])|([3-9]|[0-9]{2,})[0-9]*(\.[0-9]+)?s)'
    examples:
      - '2016-07-15 01:54:34.341608 W | rafthttp: the clock difference against peer bdea1e0343578f7a is too high [1m22.150199592s > 1s]'
      - '{"level":"warn","ts":"2026-11-21T02:44:00.1Z","caller":"rafthttp/probing_status.go:82","msg":"prober found high clock drift","round-tripper-name":"ROUND_TRIPPER_RAFT_MESSAGE","remote-peer-id":"bdea1e0343578f7a","clock-drift":"1h2m3.1s","rtt":"1.1ms"}'
    not_examples:
      - '2016-07-15 01:54:34.341608 W | rafthttp: the clock difference against peer bdea1e0343578f7a is too high [1.150199592s > 1s]'
rules:
  - name: stepped, then leases or certificates failed
    all:
      - [clock-stepped]
      - [lease-lost, leaderelection-lost, leader-lost, cert-expired, cert-not-yet-valid, join-x509, k3s-exit, k3s-ends-itself]
    within_s: 600
    scope: lab
    none:
      - {sign: deliberate-stop, when: before, within_s: 90}
    unless_recovered_by: [k3s-says-up, leader-elected, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the clock was set by a large step, and what is judged by the clock failed around it
  - name: members' clocks differ, and dates are refused
    all:
      - [clocks-differ]
      - [cert-expired, cert-not-yet-valid, join-x509, token-rejected]
    scope: lab
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: etcd's members see each other's clocks far apart, and a certificate or token was refused for its dates
explains: [FM-1, CERT-TIME, TLS-TRUST, TOKEN-REJECTED, NOT-READY-YET, API-SERVICE-503, START-TOO-SLOW]
looks_like: [FM-1]
remedy:
  - "set the clock before the services start: `chronyc makestep` (chrony: makestep 1 -1), for a restored VM let the guest agent set it (`virsh domtime NAME --sync`), QEMU with kvm-clock as clocksource"
  - "then restart k3s or rke2-server on the machines that jumped; leases and tokens are renewed with the right time"
prevention:
  - the harness compares every guest's clock with the host's, and again after a guest was paused or restored
references:
  - https://github.com/etcd-io/etcd/issues/9768
