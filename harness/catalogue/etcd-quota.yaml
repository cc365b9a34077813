id: ETCD-QUOTA
kind: look-alike
name: etcd's database has reached its quota
summary: >-
  etcd's database has reached its size limit (2 GiB by default), so etcd has raised the NOSPACE alarm and rejects all writes.
  This does not mean that the disk is full.
class: resource
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: quota-reached
    meaning: fatal_unless_recovered
    says: etcd rejects writes because its database has reached the quota
    anchors: ["database space exceeded", "exceeded backend quota", "NOSPACE", "etcdserver: no space"]
    pattern: 'database space exceeded|exceeded backend quota|[Aa]larm\b.*\bNOSPACE\b|etcdserver: no space\b|\b[0-9a-f]{12,16} +NOSPACE\b'
    unless: 'grep|echo |[Dd]isarm|deactivat|DEACTIVATE|[Cc]leared'
    examples:
      - 'Error from server: etcdserver: mvcc: database space exceeded'
      - 'memberID:1372936475927310842 alarm:NOSPACE'
      - '2026-11-21 02:44:00.000001 W | etcdserver: alarm NOSPACE raised by peer 8e9e05c52164694d'
    not_examples:
      - '{"level":"warn","ts":"2026-11-21T02:44:00.1Z","caller":"etcdserver/apply.go:756","msg":"alarm disarmed","alarm":"NOSPACE"}'
  - name: quota-alarm-cleared
    meaning: recovery
    says: etcd's alarm was cleared
    anchors: ["larm disarmed", "NOSPACE disarmed"]
    pattern: '([Aa]larm|NOSPACE) disarmed'
    examples:
      - 'time="2026-11-21T02:44:00Z" level=info msg="Alarm disarmed successfully"'
      - 'time="2026-11-21T02:44:00Z" level=info msg="NOSPACE disarmed successfully"'
rules:
  - name: quota reached
    all: [[quota-reached]]
    unless_recovered_by: [quota-alarm-cleared, k3s-says-up, vm-test-passed]
    confidence: high
    because: etcd reports that its database is too large, and the alarm was not cleared afterwards
explains: [FM-1, NOT-READY-YET, API-SERVICE-503, SLOW-DATASTORE, START-TOO-SLOW, ETCD-MEMBERSHIP, RUNNER-LOST]
looks_like: [DISK-FULL, FM-1]
remedy:
  - "raise the quota on every server (`--etcd-arg=quota-backend-bytes=8589934592`) and restart them in turn: k3s (RKE2) then defragments the database and clears the alarm"
  - "find the objects that fill it (`apiserver_storage_objects` in `kubectl get --raw /metrics`)"
  - "to keep the quota, install etcdctl: compact the history (`etcdctl compact REVISION`, with the revision from `etcdctl endpoint status -w json`), run `etcdctl defrag` on each member in turn, then `etcdctl alarm disarm`"
references:
  - https://etcd.io/docs/v3.5/op-guide/maintenance/
