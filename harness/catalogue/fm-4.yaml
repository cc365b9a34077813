id: FM-4
kind: failure
name: slow first TCP connection on bonded VDE links
summary: >-
  k3s gave up fetching /cacerts from the server because the connection timed out. The first
  connection over a new bond and VLAN can take several seconds while ARP and the bond settle. One cause is a stale neighbour
  entry with the broadcast address: ping works, but TCP stalls for 7 s or more, until Linux has checked the entry. k3s ignores
  the failure of its first request, so it gives up only after a stall of 20 s.
class: timing
attribution: environment
worst_effect: k3s-exits
deliberate_cause: any-node
phases: [prewarm, join, settle]
signs:
  - name: cacerts-timeout-fatal
    meaning: fatal_unless_recovered
    says: k3s exited because fetching the CA certificates timed out
    anchors: ["failed to get CA certs", "CA cert validation failed", "cacerts"]
    pattern: '(level=fatal|^FATA\[|level=panic|^panic:).*(failed to get CA certs|CA cert validation failed|/cacerts).*(context deadline exceeded|Client\.Timeout|i/o timeout|connection timed out|TLS handshake timeout|timed out)'
    unless: '[Nn]o route to host|connection refused|dial tcp: lookup|no such host|x509'
    examples:
      - 'time="2026-11-21T02:44:00Z" level=fatal msg="starting kubernetes: preparing server: failed to get CA certs: Get \"https://192.168.200.1:6443/cacerts\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"'
  - name: cacerts-timeout
    meaning: fatal_unless_recovered
    says: fetching the CA certificates timed out
    anchors: ["failed to get CA certs", "CA cert validation failed", "cacerts"]
    pattern: '(failed to get CA certs|CA cert validation failed|/cacerts).*(context deadline exceeded|Client\.Timeout|i/o timeout|connection timed out|TLS handshake timeout|[Oo]peration timed out|timed out)'
    unless: '[Nn]o route to host|connection refused|dial tcp: lookup|no such host|x509'
    examples:
      - 'time="2022-09-30T06:01:05Z" level=info msg="Waiting to retrieve agent configuration; server is not ready: CA cert validation failed: Get \"https://127.0.0.1:6444/cacerts\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"'
      - 'ERRO[2019-05-16T02:18:54.984314601Z] failed to get CA certs at https://192.168.155.4:6443/cacerts: Get https://192.168.155.4:6443/cacerts: dial tcp 192.168.155.4:6443: connect: connection timed out'
    not_examples:
      - 'time="2026-11-21T02:44:00Z" level=fatal msg="starting kubernetes: preparing server: failed to get CA certs: Get \"https://192.168.200.1:6443/cacerts\": dial tcp 192.168.200.1:6443: connect: no route to host"'
      - 'level=error msg="failed to get CA certs: Get \"https://127.0.0.1:6444/cacerts\": EOF"'
  - name: prewarm-timeout
    meaning: fatal_unless_recovered
    says: pre-warming a joining node's path timed out
    anchors: ["prewarm: ", "pre-warm"]
    pattern: '(prewarm|pre-warm)\b.*(timed out|timeout|deadline)'
    unless: '[Nn]o route to host|refused|[Uu]nreachable|x509'
    examples: ['prewarm: server-2 to server-1: tcp connect timed out after 15 s (attempt 3 of 3)']
  - name: bond-changes
    meaning: symptom
    says: a bond's links or active member changed
    anchors: [": making interface ", "Enslaving ", "link status definitely ", "NETDEV_CHANGE): bond", "active interface up"]
    pattern: '\bbond\S*: .*(making interface (\S+ )?the new active|Enslaving \S+ as|link status definitely (up|down)|active interface up)|NETDEV_CHANGE\): bond\S*: link becomes ready'
    examples:
      - 'bond0: (slave eth1): making interface the new active one'
      - 'IPv6: ADDRCONF(NETDEV_CHANGE): bond0: link becomes ready'
  - name: cacerts-refused
    meaning: symptom
    says: the server refused the connection for the CA certificates
    anchors: ["connection refused"]
    pattern: '(failed to get CA certs|CA cert validation failed|/cacerts).*connection refused'
    examples: ['time="2024-02-02T08:45:29Z" level=fatal msg="starting kubernetes: preparing server: failed to get CA certs: Get \"https://10.255.0.101:6443/cacerts\": dial tcp 10.255.0.101:6443: connect: connection refused"']
rules:
  - name: cacerts timed out and k3s exited
    all: [[cacerts-timeout-fatal]]
    none: &other_causes
      - {sign: join-no-route, when: any}
      - {sign: cacerts-dropped-many, when: any}
      # Only the first connection over a path is slow.
      - {sign: prewarm-connected, when: before, until: [bond-changes]}
      - {sign: configuration-received, when: before, until: [bond-changes, k3s-starts]}
    outnumbered_by: [cacerts-refused, balancer-cuts]
    recovered_by: [k3s-up]
    ends_wait: after-allowance
    allowance_s: 60
    confidence: medium
    because: fetching /cacerts timed out, and the connection was not refused
  - name: cacerts timed out over a bond
    all: [[bond-changes], [cacerts-timeout-fatal, cacerts-timeout]]
    none: *other_causes
    outnumbered_by: [cacerts-refused, balancer-cuts]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    ordered: true
    within_s: 120
    confidence: high
    because: fetching /cacerts timed out just after a bond changed, and the connection was not refused
  - name: cacerts timed out
    all: [[cacerts-timeout]]
    none: *other_causes
    outnumbered_by: [cacerts-refused, balancer-cuts]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    ends_wait: after-allowance
    allowance_s: 120
    confidence: medium
    because: fetching /cacerts timed out, and the connection was not refused; if it never succeeds, check the firewall and the MTU instead
  - name: pre-warm timed out
    all: [[prewarm-timeout]]
    none:
      - {sign: join-no-route, when: any}
    unless_recovered_by: [k3s-up]
    confidence: medium
    because: the harness's own first connection over this path timed out
explains: [NOT-READY-YET]
contributing: [FM-5]
remedy:
  - "retry; the second connection over the same path is fast (run `time curl -ks https://SERVER:6443/cacerts` twice)"
  - "before the first connection, run `ip neigh show to SERVER` on the joining node; if it shows ff:ff:ff:ff:ff:ff, remove whatever adds that entry"
  - "warm up the path before k3s starts: add an ExecStartPre that retries /cacerts until it succeeds"
  - "if every attempt times out, the cause is different: look for a firewall, an MTU that is too large for the VLAN, or a bond whose two ends use different links"
remedy_in_run:
  - to warm up the path in a run, leave the prewarm phase on; it records the first and second latency
check: "a second connection is fast (`time curl -ks https://SERVER:6443/cacerts` twice)"
prevention:
  - before k3s starts, the prewarm phase opens a TCP and TLS connection from every joining node to the server (up to 3 attempts of 15 s, 2 s apart)
references:
  - https://github.com/k3s-io/k3s/issues/12806
