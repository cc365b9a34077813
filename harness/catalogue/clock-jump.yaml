id: CLOCK-JUMP
kind: look-alike
name: the clock jumped
summary: >-
  A machine's clock jumped forwards or backwards while it was running: a VM was restored from a snapshot, the host was
  suspended, or NTP first synced long after boot. This affects leases, tokens and certificates.
class: timing
attribution: environment
worst_effect: k3s-exits
signs:
  - name: clock-stepped
    meaning: symptom
    says: the clock jumped by several seconds or more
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
    says: the clocks of the etcd members differ
    anchors: ["clock difference against peer", "high clock drift"]
    pattern: 'clock difference against peer \S+ is too high \[(-?[0-9]+(h|m[0-9]|m[^s])|-?([3-9]|[0-9]{2,})[0-9]*(\.[0-9]+)?s)|prober found high clock drift.*"clock-drift":"-?([0-9]+(h|m[0-9]|m[^s])|([3-9]|[0-9]{2,})[0-9]*(\.[0-9]+)?s)'
    examples:
      - '2016-07-15 01:54:34.341608 W | rafthttp: the clock difference against peer bdea1e0343578f7a is too high [1m22.150199592s > 1s]'
      - '{"level":"warn","ts":"2026-11-21T02:44:00.1Z","caller":"rafthttp/probing_status.go:82","msg":"prober found high clock drift","round-tripper-name":"ROUND_TRIPPER_RAFT_MESSAGE","remote-peer-id":"bdea1e0343578f7a","clock-drift":"1h2m3.1s","rtt":"1.1ms"}'
    not_examples:
      - '2016-07-15 01:54:34.341608 W | rafthttp: the clock difference against peer bdea1e0343578f7a is too high [1.150199592s > 1s]'
  - name: token-not-yet-valid
    meaning: symptom
    says: the API server rejected a token that is dated in the future
    anchors: ["token is not valid yet"]
    pattern: 'token is not valid yet'
    examples:
      - 'E1121 02:44:00.101010     611 authentication.go:75] "Unable to authenticate the request" err="[invalid bearer token, service account token is not valid yet]"'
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
    because: the clock jumped, and leases or certificates failed at about the same time
  - name: clock skew between members, and dates rejected
    all:
      - [clocks-differ]
      - [cert-expired, cert-not-yet-valid, join-x509, token-rejected, token-not-yet-valid]
    scope: lab
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: etcd reports a large clock skew between its members, and a certificate or token failed its date check
explains: [FM-1, CERT-TIME, TLS-TRUST, TOKEN-REJECTED, NOT-READY-YET, API-SERVICE-503, START-TOO-SLOW]
looks_like: [FM-1]
check: "the journal's timestamps jump, or it has `Time has been changed` or `System clock was stepped`"
remedy:
  - "set the clock before services start: use `chronyc makestep` (chrony: makestep 1 -1), let the guest agent set it in a restored VM (`virsh domtime NAME --sync`), and use the kvm-clock clocksource under QEMU"
  - "then restart k3s (RKE2: rke2-server) on the affected machines to renew their leases and tokens"
prevention:
  - every guest's clock is compared with the host's, and checked again after a pause or restore
references:
  - https://github.com/etcd-io/etcd/issues/9768
