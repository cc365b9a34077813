id: CERT-TIME
kind: look-alike
name: a certificate has expired, or a clock is wrong
summary: >-
  A certificate or token was rejected as expired or not yet valid. Either it has expired, or the machine's clock is wrong (a
  restored snapshot, no NTP, a board without a clock battery).
class: state
attribution: environment
worst_effect: k3s-exits
signs:
  - name: cert-expired
    meaning: fatal_unless_recovered
    says: a certificate or token has expired
    anchors: ["ertificate has expired", "expired certificate", "client certificate", "oken has expired", "oken is expired", "certificate expired"]
    pattern: 'certificate has expired|(remote error: )?tls: expired certificate|client certificate .{0,80}is expired|[Tt]oken (has|is) expired|sslv3 alert certificate expired'
    unless: '\bis before\b|grep|echo |will expire|due to expire|\(harness: expected after resuming\)'
    examples:
      - 'E1121 14:52:26.118951   40417 authentication.go:73] "Unable to authenticate the request" err="[x509: certificate has expired or is not yet valid: current time 2026-11-21T14:52:26+08:00 is after 2026-10-30T07:00:19Z]"'
      - 'curl: (60) SSL certificate problem: certificate has expired'
      - '2026/11/21 02:44:00 http: TLS handshake error from 10.0.0.5:41290: remote error: tls: expired certificate'
      - 'part of the existing bootstrap client certificate in /var/lib/kubelet/kubeconfig is expired: 2026-10-30 07:00:19 +0000 UTC'
    not_examples:
      - 'time="2026-11-21T02:44:00Z" level=warning msg="certificate CN=system:admin will expire within 90 days"'
  - name: cert-not-yet-valid
    meaning: fatal_unless_recovered
    says: a certificate, token or package list is dated in the future
    anchors: ["is not yet valid", "is not valid yet", "used before issued", "not valid before"]
    pattern: 'is not yet valid: current time \S+ is before|certificate is not yet valid|Release file for .* is not valid yet|[Tt]oken used before issued'
    unless: '\bis after\b|grep|echo '
    examples:
      - 'tls: failed to verify certificate: x509: certificate has expired or is not yet valid: current time 2023-01-01T00:00:31Z is before 2026-11-21T02:40:00Z'
      - 'E: Release file for http://deb.debian.org/debian/dists/bookworm-updates/InRelease is not valid yet (invalid for another 3h 2min 9s). Updates for this repository will not be applied.'
      - 'curl: (60) SSL certificate problem: certificate is not yet valid'
  - name: clock-at-zero
    meaning: neutral
    says: a clock was reset to 1970
    anchors: ["1970-01-01", "after 1979-12", "after 1980-01"]
    pattern: 'current time 1970-01-01|is after 19(79-12|80-01)-'
    examples: ['x509: certificate has expired or is not yet valid: current time 1970-01-01T00:00:41Z is before 2026-11-21T02:40:00Z']
rules:
  - name: expired
    all: [[cert-expired]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the line shows the date that caused the rejection; if that date has not passed, the verifying machine's clock is wrong
  - name: not valid yet
    all: [[cert-not-yet-valid]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: a timestamp is in the future, so this machine's clock is behind
explains: [TLS-TRUST, NOT-READY-YET, IMAGE-PULL, DOWNLOAD-FAILED, API-SERVICE-503, FM-1]
looks_like: [FM-1, FM-4]
remedy_if:
  - sign: clock-at-zero
    remedy:
      - "the board has no clock battery, so it starts at 1970 until NTP syncs: make k3s wait (`systemctl enable systemd-time-wait-sync`, plus a k3s drop-in with `After=time-sync.target` and `Wants=time-sync.target`), or save the time across reboots (fake-hwclock)"
      - "make sure an NTP server is reachable at boot (`timedatectl timesync-status`)"
      - "certificates dated 1970 stay invalid: run `k3s certificate rotate`, or on a new cluster back up server/tls, remove it and restart"
  - sign: cert-not-yet-valid
    name: "a clock is wrong: something is not valid yet"
    remedy:
      - "compare `date -u` on the machine with the dates in the line; if the clock is wrong, fix it (`timedatectl`, `chronyc makestep`; after restoring a snapshot, set the time before services start)"
      - "if it is right, the clock of the machine that issued the certificate or token is ahead"
  - sign: cert-expired
    pattern: '[Tt]oken (has|is) expired'
    remedy:
      - "compare `date -u` on the machine with the dates in the line; if the clock is wrong, fix it (`timedatectl`, `chronyc makestep`; after restoring a snapshot, set the time before services start)"
      - "otherwise get a new token (`k3s token create`), or restart the pod that holds an old one"
  - sign: cert-expired
    pattern: 'SSL certificate problem|/v2/'
    remedy:
      - "compare `date -u` on the machine with the dates in the line; if the clock is wrong, fix it (`timedatectl`, `chronyc makestep`; after restoring a snapshot, set the time before services start)"
      - "otherwise the certificate of the server that was contacted has to be renewed, or this machine's CA bundle is too old"
remedy:
  - "compare `date -u` on the machine with the dates in the line; if the clock is wrong, fix it first (`timedatectl`, `chronyc makestep`; after restoring a snapshot, set the time before services start)"
  - "on startup, k3s (RKE2) renews certificates that expire within 120 days (90 in older versions): run `systemctl restart k3s` (RKE2: rke2-server) on every server, then on the agents; otherwise run `k3s certificate rotate` (RKE2: `rke2 certificate rotate`); a cluster of kubeadm has `kubeadm certs renew all` for this"
  - "replace any old copies of the kubeconfig in /etc/rancher/k3s with the new file"
prevention:
  - every guest's clock is compared with the host's, and the offset is shown with any certificate error
  - "`harness doctor` and the preflight phase check the host's clock"
  - lab clusters are created from scratch, so their certificates are only minutes old
references:
  - https://docs.k3s.io/cli/certificate
