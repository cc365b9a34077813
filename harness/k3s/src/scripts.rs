//! Shell scripts that depend on k3s's layout in a guest.

/// Prints the failed units, and the state of k3s's units.
pub const SHOW_UNITS: &str = "systemctl --no-pager --failed; systemctl --no-pager show -p Id,ActiveState,SubState,Result,NRestarts,ExecMainStatus,ExecMainStartTimestamp 'k3s*.service'; systemctl --no-pager --all status 'k3s*.service'";

/// Prints k3s's units and their environment files. After a name that suggests a secret, everything up to the next flag is
/// removed. `install.sh` quotes each argument and gives it a line, so lines are joined first.
pub const SHOW_UNIT_FILES: &str = r##"{ systemctl --no-pager cat 'k3s*.service'
    for f in $(systemctl show --value -p EnvironmentFiles 'k3s*.service' | cut -d ' ' -f 1); do
        [ ! -f "$f" ] || { echo "# $f"; cat "$f"; echo; }
    done; } | tr '\t' ' ' | tr -d "\"'\r" | sed -e :a -e '/\\$/{N;s/\\\n */ /;ba' -e '}' |
    sed -E 's/((token|secret|pass|key|auth|datastore.endpoint)[a-z0-9_-]*| -t)([= ]) *([^ ]| +[^ -])*/\1\3[redacted]/gI
        s#://[^ ]*@#://[redacted]@#g'"##;

/// Lists a server's files, and prints the type and the first bytes of the k3s binary. Yocto's od(1) prints only octal.
pub const SHOW_FILES: &str = "ls -laR /var/lib/rancher/k3s/server 2>/dev/null | head -n 200; b=$(command -v k3s || echo /usr/local/bin/k3s); file -bL $b 2>/dev/null; \
    for byte in $(dd if=$b bs=20 count=1 2>/dev/null | od -v -b | cut -s -d ' ' -f 2-); do printf ' %02x' 0$byte; done; echo";

/// Prints the end of containerd's log.
pub const SHOW_CONTAINERD_LOG: &str = "tail -n 200 /var/lib/rancher/k3s/agent/containerd/containerd.log";

/// Lists all pods and events, if k3s has written its kubeconfig.
pub const SHOW_EVENTS: &str = "test -e /etc/rancher/k3s/k3s.yaml && k3s kubectl get pods,events -A -o wide";

/// Prints k3s's flags and configuration. The key `token` of a configuration file is too common a word to be redacted
/// everywhere, so its value is removed here. The version comes last, so that a hanging k3s loses only that.
pub const SHOW_CONFIG: &str = "for f in /etc/default/k3s-server /etc/default/k3s-agent $(ls /run/harness/disk/etc/k3s.env 2>/dev/null || echo /etc/harness/k3s.env) /etc/rancher/k3s/config.yaml /etc/rancher/k3s/config.yaml.d/*; do \
    [ -e \"$f\" ] && echo \"# $f\" && sed -E 's/^([[:space:]]*\"?(agent-)?token\"?[[:space:]]*:).*/\\1 [redacted]/' \"$f\"; done; \
    for p in $(pidof k3s); do tr '\\0' ' ' <\"/proc/$p/cmdline\"; echo; done; \
    if command -v timeout >/dev/null; then timeout 5 k3s --version; else k3s --version; fi";

/// Prints etcd's members, version and health, and what `endpoint status` would say: leader, size, raft's indexes. The
/// members come from the peer port. Its certificate is not checked, since it may be what is wrong; HTTP/1.1 is used,
/// since HTTP/2 is for gRPC there.
pub const SHOW_ETCD: &str = "command -v curl >/dev/null || { echo 'not collected: the guest has no curl'; exit; }; \
    f=/run/harness/disk/etc/k3s.env; [ -e $f ] || f=/etc/harness/k3s.env; [ -e $f ] || f=/etc/default/k3s-server; \
    d=/var/lib/rancher/k3s/server/tls/etcd; a=$(sed -n 's/.*--node-ip \\([0-9a-f.:]*\\).*/\\1/p' $f); \
    case $a in *:*) a=\"[$a]\" ;; '') a=127.0.0.1 ;; esac; \
    peer=\"--cacert $d/peer-ca.crt --cert $d/peer-server-client.crt --key $d/peer-server-client.key\"; \
    echo '# members'; curl -sSkm 3 --http1.1 $peer \"https://$a:2380/members\"; echo; \
    echo '# version'; curl -sSkm 3 --http1.1 $peer \"https://$a:2380/version\"; echo; \
    echo '# health'; curl -sSm 3 http://localhost:2381/health; echo; \
    echo '# status'; curl -sSm 3 http://localhost:2381/metrics | grep -E '^etcd_(server_(has_leader|is_leader|is_learner|id|leader_changes_seen_total|proposals_(committed_total|applied_total|pending|failed_total)|heartbeat_send_failures_total|slow_apply_total)|mvcc_db_total_size(_in_use)?_in_bytes|disk_wal_fsync_duration_seconds_(sum|count)|network_peer_round_trip_time_seconds_(sum|count))'";

/// Removes k3s's cluster state from a node. Snapshots, manifests, images and the node's password are kept. In
/// `server/db`, everything but `snapshots` is removed. In `agent/etc`, only the server addresses are removed: users
/// store their containerd and kubelet configuration there, and k3s rewrites the rest at each start.
/// `tls-<time>` has the copies of keys that k3s makes when it rotates certificates or resets the cluster.
pub const WIPE_CLUSTER_STATE: &str = "[ ! -d /var/lib/rancher/k3s ] || { cd /var/lib/rancher/k3s && rm -rf /etc/rancher/k3s/k3s.yaml server/db/[!s]* server/db/state* \
     server/tls server/tls-[0-9]* server/cred server/token server/node-token server/agent-token \
     agent/tls-[0-9]* agent/etc/*load-balancer.json agent/*.crt agent/*.key agent/*.kubeconfig; }";

/// Removes the certificates and keys of a stopped agent. A restart alone would renew the certificates for the same keys.
///
/// The services are named, because k3s takes any node with a folder `server` for a server, and a scenario's manifests
/// create one. Before April 2024, the command needs a server's files, and agents get their keys from a server at each
/// start. The script then prints `unsupported`.
pub const ROTATE_AGENT_CERTIFICATES: &str = "d=/var/lib/rancher/k3s/server; \
    said=$(k3s certificate rotate --service kubelet --service kube-proxy --service k3s-controller 2>&1); status=$?; echo \"$said\" >&2; \
    case $status$said in 0*) ;; *\"$d/tls: no such file\"* | *\"$d/token: no such file\"*) echo unsupported ;; *) exit $status ;; esac";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{own_image, paths, ports, units};

    #[test]
    fn scripts_agree_with_the_constants() {
        let (peer, metrics) = (format!(":{}/", ports::ETCD_PEER_PORT), format!(":{}/", ports::ETCD_METRICS_PORT));
        let all: [(&str, &[&str]); 7] = [
            (SHOW_CONTAINERD_LOG, &[paths::CONTAINERD_LOG]),
            (SHOW_FILES, &[paths::DATA_DIR, paths::BINARY]),
            (SHOW_EVENTS, &[paths::KUBECONFIG]),
            (SHOW_CONFIG, &[units::SERVER_ENV_PATH, units::AGENT_ENV_PATH, own_image::ENV_PATH, paths::CONFIG]),
            (SHOW_ETCD, &[paths::ETCD_TLS_DIR, units::SERVER_ENV_PATH, own_image::ENV_PATH, &peer, &metrics]),
            (WIPE_CLUSTER_STATE, &[paths::DATA_DIR, paths::KUBECONFIG]),
            (ROTATE_AGENT_CERTIFICATES, &[paths::DATA_DIR]),
        ];
        for (script, constants) in all {
            assert!(constants.iter().all(|constant| script.contains(constant)), "{script}");
        }
    }

    #[test]
    fn unit_files_are_shown_without_secrets() {
        let unit = "ExecStart=/bin/k3s \\\n\tserver \\\n\t'--token' \\\n\t'hush' \\\n\t--debug -t hush\n\
                    Environment=\"K3S_TOKEN=hush hush\"\nHTTP_PROXY='http://me:hush@proxy'\nK3S_URL=https://a:6443";
        let script = format!("systemctl() {{ [ $1 = show ] || printf '%s\\n' \"$UNIT\"; }}; {SHOW_UNIT_FILES}");
        let output = std::process::Command::new("sh").args(["-c", &script]).env("UNIT", unit).output().unwrap();
        let shown = String::from_utf8(output.stdout).unwrap();
        assert!(shown.contains("--debug") && shown.contains("=https://a:6443") && !shown.contains("hush"), "{shown}");
    }
}
