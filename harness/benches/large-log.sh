#!/usr/bin/env bash
# Speed and memory of `harness diagnose` on one large log, against `grep -F` over the literal parts of the same signs,
# on the same machine, one after the other, the file in the page cache. Ends with a table.
#
#   ci/bench large-log [--full | --mib N] [--runs N] [--keep FILE]
#
# 256 MiB by default, 1 GiB with --full. The log is made here and the same every time: what a two-server cluster prints
# (k3s, etcd, klog, systemd, kernel through journald), a line with a sign's literal text in some hundred, two goroutine
# dumps, and the end of an FM-1 as its last lines, which the verdict has to name.
set -euo pipefail
cd "$(dirname "$0")/../.."
mib=256 runs=3 keep=
while [ $# -gt 0 ]; do
    case $1 in
        --full) mib=1024 ;;
        --mib) mib=$2; shift ;;
        --runs) runs=$2; shift ;;
        --keep) keep=$2; shift ;;
        *) sed -n '2,9s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
    esac
    shift
done
harness=${HARNESS:-${CARGO_TARGET_DIR:-target}/release/harness}
[ -x "$harness" ] || cargo build --quiet --locked --release -p harness
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
log=${keep:-$work/server-1.log}
export LC_ALL=C

# 4 MiB of ordinary lines, over and over; then the failure.
awk 'BEGIN {
    srand(7)
    while (bytes < 4194304) {
        s = n % 60; m = int(n / 60) % 60; h = int(n / 3600) % 24; n++
        at = sprintf("Nov 20 %02d:%02d:%02d server-%d ", h, m, s, 1 + n % 2)
        iso = sprintf("2026-11-20T%02d:%02d:%02d.%03dZ", h, m, s, (n * 37) % 1000)
        r = int(rand() * 1000)
        if (r < 300) l = at "k3s[532]: I1120 " sprintf("%02d:%02d:%02d.%06d", h, m, s, n * 7919 % 1000000) "     532 kubelet.go:" r "] \"SyncLoop (PLEG): event for pod\" pod=\"kube-system/coredns-" n "\" event={\"ID\":\"" r n "\",\"Type\":\"ContainerStarted\"}"
        else if (r < 600) l = at "k3s[532]: {\"level\":\"info\",\"ts\":\"" iso "\",\"caller\":\"mvcc/hash.go:137\",\"msg\":\"storing new hash\",\"hash\":" n * 7919 % 4294967 ",\"revision\":" n ",\"compact-revision\":" n - r "}"
        else if (r < 800) l = at "k3s[532]: time=\"" iso "\" level=info msg=\"Handling backend connection request [server-" 1 + n % 2 "]\""
        else if (r < 900) l = at "kernel: [" sprintf("%12.6f", n / 3) "] IPv6: ADDRCONF(NETDEV_CHANGE): veth" n ": link becomes ready"
        else if (r < 980) l = at "systemd[1]: run-containerd-runc-k8s.io-" n "-runc." r ".mount: Deactivated successfully."
        else if (r < 988) l = at "k3s[532]: {\"level\":\"warn\",\"ts\":\"" iso "\",\"caller\":\"etcdserver/util.go:170\",\"msg\":\"apply request took too long\",\"took\":\"" r ".5ms\",\"expected-duration\":\"100ms\",\"prefix\":\"read-only range \",\"request\":\"key:\\\"/registry/leases/\\\"\"}"
        else if (r < 994) l = at "k3s[532]: W1120 reflector.go:" r "] watch of *v1.Pod ended with: connection refused"
        else l = at "sshd[" n "]: Accepted publickey for root from 10.0.2.2 port " r " ssh2: ED25519"
        bytes += length(l) + 1
        print l
    }
    for (g = 1; g <= 2; g++) {
        print at "k3s[532]: goroutine " g " [running]:"
        for (f = 0; f < 4000; f++) { print at "k3s[532]: k8s.io/client-go/tools/cache.(*Reflector).ListAndWatch(0xc000" f ", 0xc0005)"; print at "k3s[532]:         /go/pkg/mod/k8s.io/client-go/tools/cache/reflector.go:" f " +0x1c5" }
    }
}' > "$work/block"
block=$(stat -c %s "$work/block")
count=$(((mib * 1048576 + block - 1) / block))
for ((n = 0; n < count; n++)); do cat "$work/block"; done > "$log"
cat >> "$log" <<'LOG'
Nov 21 02:43:48 server-1 k3s[532]: {"level":"warn","ts":"2026-11-21T02:43:48.100Z","logger":"raft","caller":"etcdserver/zap_raft.go:85","msg":"8e9e05c52164694d lost leader 8e9e05c52164694d at term 3"}
Nov 21 02:43:55 server-1 k3s[532]: E1121 02:43:55.500000     532 leaderelection.go:325] error retrieving resource lock kube-system/kube-controller-manager: etcdserver: request timed out
Nov 21 02:44:00 server-1 k3s[532]: F1121 02:44:00.872970     532 controllermanager.go:294] leaderelection lost
Nov 21 02:44:00 server-1 systemd[1]: k3s-server.service: Main process exited, code=exited, status=255/EXCEPTION
LOG

"$harness" catalogue patterns --anchors > "$work/anchors"
cat "$log" > /dev/null

now() { date +%s%N; }
# best_of NAME COMMAND…: the least wall time of the runs in ms, in the variable NAME; exit codes 0 and 1 count as done.
best_of() {
    local name=$1 least='' began took code n
    shift
    for ((n = 0; n < runs; n++)); do
        began=$(now) code=0
        "$@" > "$work/out" 2> "$work/err" || code=$?
        took=$((($(now) - began) / 1000000))
        [ "$code" -le 1 ] || { echo "ci/bench large-log: $* exited $code" >&2; cat "$work/err" >&2; exit 4; }
        if [ -z "$least" ] || [ "$took" -lt "$least" ]; then least=$took; fi
    done
    printf -v "$name" %s "$((least > 0 ? least : 1))"
}
from_stdin() { "$harness" diagnose --json - < "$log"; }
ours=0 ours_stdin=0 fixed=0
best_of ours "$harness" -v diagnose --json "$log"
grep -q '"id": "FM-1"' "$work/out" || { echo "ci/bench large-log: the verdict is not FM-1" >&2; cat "$work/out" >&2; exit 1; }
peak=$(sed 's/\x1b\[[0-9;]*m//g' "$work/err" | sed -n 's/.*peak_rss_kib=\([0-9]*\).*/\1/p')
best_of ours_stdin from_stdin
best_of fixed grep -Fcf "$work/anchors" "$log"

size=$(stat -c %s "$log")
row() { printf '| %-34s | %8s | %8s | %14s |\n' "$1" "$2" "$(awk "BEGIN { printf \"%.0f\", $size / 1048.576 / $2 }")" "$(awk "BEGIN { printf \"%.2f\", $2 / $ours }")"; }
echo "$((size / 1048576)) MiB, $(wc -l < "$log") lines, best of $runs runs, $(nproc) cores"
echo
printf '| %-34s | %8s | %8s | %14s |\n' 'over one log' ms MiB/s 'time / harness'
echo '|------------------------------------|----------|----------|----------------|'
row 'harness diagnose FILE' "$ours"
row 'harness diagnose - (standard input)' "$ours_stdin"
row "grep -F, $(wc -l < "$work/anchors") literal parts" "$fixed"
echo
echo "peak resident memory of harness diagnose: $((peak / 1024)) MiB"
