id: DATASTORE-CORRUPT
kind: look-alike
name: the datastore is corrupt
summary: >-
  etcd or SQLite cannot read its own data: its log or database was truncated or lost, usually after a power or disk failure.
class: state
attribution: environment
worst_effect: k3s-exits
signs:
  - name: data-damaged
    meaning: fatal
    says: etcd cannot read its own data
    anchors: ["crc mismatch", "failed to read WAL", "failed to recover v3 backend", "lost?", "cannot be repaired", "wal: slice bounds", "failed to find database snapshot", "snapshot file doesn't exist", "failed to open database"]
    pattern: 'read wal error|failed to read WAL|walpb: crc mismatch|crc mismatch.*cannot be repaired|tocommit\([0-9]+\) is out of range|failed to recover v3 backend|failed to find database snapshot file|database snapshot file path error|failed to open database.*/member/snap/db.*(invalid database|checksum error)'
    unless: 'grep|echo '
    examples:
      - '2026-11-21 02:44:00.205235 C | etcdserver: read wal error (walpb: crc mismatch) and cannot be repaired'
      - 'panic: tocommit(348932) is out of range [lastIndex(0)]. Was the raft log corrupted, truncated, or lost?'
      - "2026-11-21 02:44:00.889829 C | etcdserver: recovering backend from snapshot error: database snapshot file path error: snap: snapshot file doesn't exist"
      - '{"level":"fatal","ts":"2026-11-21T02:44:00.659163Z","caller":"storage/storage.go:95","msg":"failed to read WAL, cannot be repaired","error":"wal: slice out of range"}'
  - name: sqlite-damaged
    meaning: fatal
    says: SQLite reports a corrupt database file
    anchors: ["database disk image is malformed", "file is not a database"]
    pattern: '(/registry/|kine|rpc error: |msg=|/server/db/).*(database disk image is malformed|file is not a database)'
    unless: 'grep|echo '
    examples:
      - 'time="2026-12-13T05:37:58Z" level=error msg="error while range on /registry/configmaps/ : database disk image is malformed"'
      - 'level=fatal msg="starting kubernetes: preparing server: building kine: file is not a database"'
    not_examples:
      - 'photos-1  | django.db.utils.DatabaseError: database disk image is malformed'
rules:
  - name: SQLite's file is damaged
    all: [[sqlite-damaged]]
    unless_recovered_by: [node-ready, node-registered]
    confidence: high
    because: SQLite reports that its file is corrupt, which only a repair can fix
  - name: damaged
    all: [[data-damaged]]
    unless_recovered_by: [node-ready, node-registered]
    confidence: high
    because: etcd reports which data it could not read
explains: [FM-1, NOT-READY-YET, SLOW-DATASTORE, START-TOO-SLOW]
looks_like: [FM-1, FM-2]
remedy_if:
  - sign: sqlite-damaged
    remedy:
      - "stop k3s and back up /var/lib/rancher/k3s/server/db first; then restore state.db from a backup, or install sqlite3 and salvage it with `sqlite3 state.db .recover | sqlite3 new.db`"
      - "to survive power cuts, use a disk that honours fsync (not a cheap SD card), or etcd with snapshots (`--cluster-init`)"
remedy:
  - stop k3s, and check whether you have a healthy server or a snapshot (`k3s etcd-snapshot ls`)
  - back up the node's server/db; if other servers are healthy, run `kubectl delete node NAME`, delete server/db, and rejoin it; restore a single server from a snapshot (`k3s server --cluster-reset --cluster-reset-restore-path=…`)
