id: DATASTORE-CORRUPT
kind: look-alike
name: the datastore's data on disk is damaged
summary: >-
  etcd or SQLite cannot read what it wrote: its log or database was cut or lost, mostly because the machine lost its power or its disk.
class: state
attribution: environment
signs:
  - name: data-damaged
    meaning: fatal
    says: etcd cannot read its own data
    anchors: ["crc mismatch", "failed to read WAL", "failed to recover v3 backend", "lost?", "cannot be repaired", "wal: slice bounds", "failed to find database snapshot", "snapshot file doesn't exist"]
    pattern: 'read wal error|failed to read WAL|walpb: crc mismatch|crc mismatch.*cannot be repaired|tocommit\([0-9]+\) is out of range|failed to recover v3 backend|failed to find database snapshot file|database snapshot file path error'
    unless: 'grep|echo '
    examples:
      - '2026-11-21 02:44:00.205235 C | etcdserver: read wal error (walpb: crc mismatch) and cannot be repaired'
      - 'panic: tocommit(348932) is out of range [lastIndex(0)]. Was the raft log corrupted, truncated, or lost?'
      - "2026-11-21 02:44:00.889829 C | etcdserver: recovering backend from snapshot error: database snapshot file path error: snap: snapshot file doesn't exist"
      - '{"level":"fatal","ts":"2026-11-21T02:44:00.659163Z","caller":"storage/storage.go:95","msg":"failed to read WAL, cannot be repaired","error":"wal: slice out of range"}'
  - name: sqlite-damaged
    meaning: fatal
    says: SQLite finds its file damaged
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
    because: SQLite names its own file, which nothing but a repair changes
  - name: damaged
    all: [[data-damaged]]
    unless_recovered_by: [node-ready, node-registered]
    confidence: high
    because: etcd names what it could not read
explains: [FM-1, NOT-READY-YET, SLOW-DATASTORE, START-TOO-SLOW]
looks_like: [FM-1, FM-2]
remedy_if:
  - sign: sqlite-damaged
    remedy:
      - "stop k3s and copy /var/lib/rancher/k3s/server/db elsewhere first; then put a backup of state.db in its place, or what can be saved: `sqlite3 state.db .recover | sqlite3 new.db`"
      - "after a power cut: a disk that honours fsync (no cheap SD card), or etcd with snapshots (`--cluster-init`)"
remedy:
  - remove the member from the cluster and the node's server/db, and let it join again; a single server is restored from a snapshot (`k3s server --cluster-reset --cluster-reset-restore-path=…`)
