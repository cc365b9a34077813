id: SLOW-DATASTORE
kind: look-alike
name: the SQL datastore was too slow, locked or unavailable
summary: >-
  This k3s stores its state in SQL (SQLite or an external database) through kine, not in etcd, so there is no quorum to lose.
  Queries took too long, the SQLite database was locked, or the database refused connections.
class: resource
attribution: environment
worst_effect: k3s-exits
signs:
  - name: sql-datastore
    meaning: symptom
    says: k3s uses an SQL datastore (kine), not etcd
    anchors: ["Slow SQL", "Configuring sqlite3", "Configuring postgres", "Configuring mysql", "Configuring database table schema", "Kine available at", "Kine listening on", "sqlite3.Error", "SQL Commit", "SQL query", "building kine", "creating storage endpoint", "database is locked"]
    pattern: 'Slow SQL|Configuring (sqlite3|postgres|mysql)|Configuring database table schema|Kine (available at|listening on) unix|sqlite3\.Error\{|Trace\[[0-9]+\]: .?"SQL (Commit|query)|building kine: |creating storage endpoint: |(/registry/|Compact failed|node lease|apiserver received an error|error in txn|kine).*database is locked'
    examples:
      - 'time="2026-11-21T02:44:00Z" level=info msg="Slow SQL (started: 2026-11-21 02:43:58) (total time: 2.1s): SELECT 1"'
      - 'E0912 09:17:33.118900    5120 status.go:71] apiserver received an error that is not an metav1.Status: sqlite3.Error{Code:5, ExtendedCode:5, err:"database is locked"}'
      - 'ERRO[0600] Compact failed: failed to compact to revision 2002: database is locked'
      - 'time="2026-12-14T03:10:41Z" level=error msg="error while range on /registry/leases/kube-system/kube-scheduler : database is locked"'
    not_examples:
      - 'logger=sqlstore level=error msg="grafana" error="database is locked"'
  - name: sql-slow
    meaning: symptom
    says: the datastore's SQL queries were slow
    anchors: ["Slow SQL"]
    pattern: 'Slow SQL'
  - name: sql-locked
    meaning: symptom
    says: the SQLite database was locked
    anchors: ["database is locked", "SQLITE_BUSY"]
    pattern: 'sqlite3\.Error\{Code:5|(Compact failed|node lease|apiserver received an error|error in txn|kine|level=fatal|Shutdown request|leaderelection).*database is locked|SQLITE_BUSY'
    unless: 'grafana|logger=|grep|echo '
    examples:
      - 'E0912 09:17:33.120373    5120 controller.go:159] failed to update node lease, error: database is locked'
  - name: sql-locked-often
    meaning: fatal_unless_recovered
    says: the SQLite database was locked repeatedly
    anchors: ["database is locked", "SQLITE_BUSY"]
    pattern: 'sqlite3\.Error\{Code:5|(Compact failed|node lease|apiserver received an error|error in txn|kine|level=fatal|Shutdown request|leaderelection).*database is locked|SQLITE_BUSY'
    unless: 'grafana|logger=|grep|echo '
    counts: {at_least: 3, within_s: 600}
  - name: sql-refused
    meaning: fatal_unless_recovered
    says: k3s could not connect to its external database
    anchors: ["building kine", "creating storage endpoint", "oo many connections", "remaining connection slots", "bad connection", "database system is starting up"]
    pattern: '(building kine|creating storage endpoint): .*(onnection refused|i/o timeout|no route to host|database system is|oo many connections|bad connection)|(Error 1040.*|kine.*)[Tt]oo many connections|remaining connection slots are reserved|(kine|datastore).*driver: bad connection'
    unless: 'grep|echo '
    examples:
      - 'level=fatal msg="starting kubernetes: preparing server: creating storage endpoint: building kine: dial tcp 10.0.0.9:3306: connect: connection refused"'
      - 'server error (FATAL: remaining connection slots are reserved for non-replication superuser connections (SQLSTATE 53300))'
rules:
  - name: leases lost over slow SQL
    shows: symptom
    possibilities: [SLOW-DATASTORE, FM-5]
    all:
      - [sql-datastore, sql-slow]
      - [lease-lost, lock-timeout, leaderelection-lost]
      - [leaderelection-lost, k3s-exit, k3s-exit-status, k3s-ends-itself]
    none:
      - {sign: deliberate-stop, when: before, within_s: 90}
    confidence: medium
    because: k3s exited after losing its leases, and its datastore is SQL
  - name: database locked
    all:
      - [sql-locked]
      - [lease-lost, lock-timeout, leaderelection-lost, k3s-exit, k3s-exit-status, k3s-ends-itself, other-fatal]
    ordered: true
    within_s: 300
    none:
      - {sign: deliberate-stop, when: before, within_s: 90}
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: the SQLite database was locked, and k3s lost its leases or exited right afterwards
  - name: database locked repeatedly
    all: [[sql-locked-often]]
    unless_recovered_by: [k3s-says-up, node-ready, pods-run, vm-test-passed]
    last_resort: true
    confidence: medium
    because: the SQLite database was locked several times within minutes
  - name: database rejects connections
    all: [[sql-refused]]
    unless_recovered_by: [k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: k3s reports which database it could not use
explains: [FM-1, NOT-READY-YET, API-SERVICE-503, START-TOO-SLOW]
looks_like: [FM-1]
confirmed_by: [sql-slow, sql-locked]
check: "the datastore is SQL, and k3s logs `Slow SQL` or `database is locked`"
remedy:
  - check the latency of the database or disk; on a small machine, keep /var/lib/rancher off SD cards and network disks
  - "if SQLite is locked, check that only one k3s uses server/db/state.db (`fuser -v`), that the disk keeps up (`iostat -x 1`), and how large the file is; a busy cluster needs etcd (`--cluster-init` migrates to it)"
  - "for an external database, check the address and credentials in --datastore-endpoint, its max_connections, and k3s's --datastore-max-open-connections"
remedy_if:
  - sign: sql-refused
    pattern: 'many connections|connection slots'
    remedy:
      - "the database has no free connections: raise its max_connections, or lower k3s's --datastore-max-open-connections"
  - sign: sql-refused
    pattern: 'dial tcp (?P<address>[\w.:-]+:[0-9]+)'
    remedy:
      - "check that the database at {address} is running and reachable from this node, and the address in --datastore-endpoint"
  - sign: sql-locked
    remedy: &locked
      - "check that only one k3s uses server/db/state.db (`fuser -v`), that the disk keeps up (`iostat -x 1`), and how large the file is; keep it off SD cards and network disks"
      - "a busy cluster needs etcd (`--cluster-init` migrates to it)"
  - sign: sql-locked-often
    remedy: *locked
  - sign: sql-slow
    remedy:
      - "check the latency of the database or its disk, and the size of the kine table; on a small machine, keep /var/lib/rancher off SD cards and network disks"
