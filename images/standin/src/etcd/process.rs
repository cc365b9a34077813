//! Runs etcd as a child process. Writes its configuration file as k3s does, copies its log lines to standard error and
//! learns from them when it is ready.

use std::net::IpAddr;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::sync::watch;

use crate::http_client::Endpoint;
use crate::layout::{self, FileError, Layout};
use crate::logfmt;
use crate::timing::Timing;

/// Printed by etcd 3.3 to 3.5 once the member is part of a cluster that has a leader.
const READY: &str = "serving client traffic";
/// Printed by etcd's own program on SIGTERM. k3s embeds etcd and never logs this. The line means that someone asked for
/// the stop, so it would hide a failure after which the stand-in stops etcd itself.
const SIGNAL_RECEIVED: &str = "received signal; shutting down";
const STOP_GRACE: Duration = Duration::from_secs(3);
const MAX_LINE_BYTES: usize = 64 << 10;
/// How often etcd commits its log to its database. The default is ten times a second, which loads an emulated guest
/// even if there is nothing to write.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Settings of Go's runtime that save an emulated guest work.
const GO_SETTINGS: [(&str, &str); 3] = [
    // etcd has little parallel work. With several CPUs, Go wakes another one on every event to search for work.
    ("GOMAXPROCS", "1"),
    // etcd's heap is a few MiB, so the default collects garbage very often.
    ("GOGC", "400"),
    // Go sends a signal to code that has run for 10 ms, as most emulated code has.
    ("GODEBUG", "asyncpreemptoff=1"),
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum EtcdStartError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("failed to start etcd: {0}")]
    Spawn(#[from] std::io::Error),
    #[error("etcd exited before it was ready: {0}")]
    Exited(String),
}

/// What etcd's configuration depends on.
#[derive(Debug)]
pub(crate) struct EtcdSpec<'a> {
    pub(crate) layout: &'a Layout,
    pub(crate) name: &'a str,
    pub(crate) node_ip: IpAddr,
    pub(crate) loopback: IpAddr,
    /// `name=peer URL` list and whether the cluster exists already; `None` on a restart.
    pub(crate) initial: Option<(String, bool)>,
    pub(crate) purpose: Purpose,
    pub(crate) timing: &'a Timing,
    /// Whether etcd syncs its data to disk, as k3s's does. Tests disable this, since a busy disk could make leases
    /// expire.
    pub(crate) fsync: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Serve,
    /// To forget all other members.
    Reset,
    /// To start a cluster from a snapshot. That content is not in etcd's log, which is what new members receive. So
    /// etcd takes its own snapshot after the first entries, and then sends new members the entire datastore.
    Restore,
}

#[derive(Debug)]
pub(crate) struct EtcdProcess {
    child: Child,
    ready: watch::Receiver<bool>,
}

fn url(ip: IpAddr, port: u16) -> String {
    format!("https://{}", std::net::SocketAddr::new(ip, port))
}

/// The address at which a server's etcd serves clients on the same machine, from its configuration file.
pub(crate) fn client_endpoint(layout: &Layout) -> Result<Option<Endpoint>, FileError> {
    let config = layout::read(&layout.etcd("config"))?;
    let first = config.lines().find_map(|line| line.strip_prefix("listen-client-urls: ")?.split(',').next());
    Ok(first.and_then(|url| Endpoint::parse(url, 2379).ok()))
}

/// The URL other members reach this one by.
pub(crate) fn peer_url(node_ip: IpAddr) -> String {
    url(node_ip, 2380)
}

/// `server/db/etcd/config`: etcd reads the keys of its flags from it.
///
/// `pre-vote` is the default of etcd 3.6, which k3s embeds, but not of Debian's 3.4. Without it, a member with an older
/// log restarts the others' election timers with every election that it loses, and the cluster stays without a leader.
fn config_text(spec: &EtcdSpec<'_>) -> String {
    let (tls, ip) = (spec.layout.tls("etcd"), spec.node_ip);
    let tls = tls.display();
    let Timing { heartbeat_ms, election_ms, .. } = spec.timing;
    let mut text = format!(
        "advertise-client-urls: {client}\n\
         backend-batch-interval: {batch_ns}\n\
         client-transport-security:\n  cert-file: {tls}/server-client.crt\n  client-cert-auth: true\n  key-file: {tls}/server-client.key\n  trusted-ca-file: {tls}/server-ca.crt\n\
         data-dir: {data}\n\
         election-timeout: {election_ms}\n\
         enable-grpc-gateway: true\n\
         heartbeat-interval: {heartbeat_ms}\n\
         listen-client-urls: {local},{client}\n\
         listen-metrics-urls: http://{metrics}\n\
         listen-peer-urls: {peer}\n\
         log-outputs:\n- stderr\n\
         logger: zap\n\
         name: {name}\n\
         peer-transport-security:\n  cert-file: {tls}/peer-server-client.crt\n  client-cert-auth: true\n  key-file: {tls}/peer-server-client.key\n  trusted-ca-file: {tls}/peer-ca.crt\n\
         pre-vote: true\n",
        batch_ns = BATCH_INTERVAL.as_nanos(),
        client = url(ip, 2379),
        local = url(spec.loopback, 2379),
        metrics = std::net::SocketAddr::new(spec.loopback, 2381),
        peer = peer_url(ip),
        data = spec.layout.etcd("").display().to_string().trim_end_matches('/'),
        name = spec.name,
    );
    text.push_str(match spec.purpose {
        Purpose::Serve => "",
        Purpose::Reset => "force-new-cluster: true\n",
        Purpose::Restore => "snapshot-count: 1\n",
    });
    if !spec.fsync {
        text.push_str("unsafe-no-fsync: true\n");
    }
    if let Some((cluster, existing)) = &spec.initial {
        let state = if *existing { "existing" } else { "new" };
        text.push_str(&format!(
            "initial-advertise-peer-urls: {}\ninitial-cluster: {cluster}\ninitial-cluster-state: {state}\n",
            peer_url(ip)
        ));
    }
    text
}

impl EtcdProcess {
    /// Writes the configuration and starts etcd.
    pub(crate) fn start(spec: &EtcdSpec<'_>) -> Result<Self, EtcdStartError> {
        match (&spec.initial, spec.purpose) {
            (Some((_, true)), _) => {}
            (None, Purpose::Serve) => logfmt::info("Starting etcd for existing cluster member"),
            (_, purpose) => {
                logfmt::info(format!("Starting etcd for new cluster, cluster-reset={}", purpose != Purpose::Serve));
            }
        }
        let config = spec.layout.etcd("config");
        layout::write(&config, 0o600, config_text(spec).as_bytes())?;
        let mut command = crate::child::command("etcd");
        command.arg("--config-file").arg(&config).envs(GO_SETTINGS).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = crate::child::with_timer_slack(&mut command).spawn()?;
        let (sender, ready) = watch::channel(false);
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(copy_lines(stderr, sender));
        }
        Ok(Self { child, ready })
    }

    /// Waits until etcd serves clients: a member that joins does so once it has caught up.
    pub(crate) async fn ready(&mut self) -> Result<(), EtcdStartError> {
        let mut ready = self.ready.clone();
        tokio::select! {
            biased;
            seen = ready.wait_for(|r| *r) => {
                if seen.is_ok() {
                    return Ok(());
                }
            }
            status = self.child.wait() => return Err(EtcdStartError::Exited(describe(status))),
        }
        // Its standard error is closed, so it is exiting.
        Err(EtcdStartError::Exited(describe(self.child.wait().await)))
    }

    /// Waits until etcd exits, and describes how. Cancel-safe.
    pub(crate) async fn exited(&mut self) -> String {
        describe(self.child.wait().await)
    }

    /// Kills etcd with SIGKILL.
    pub(crate) async fn kill(mut self) {
        // This fails only if etcd has already exited.
        let _ = self.child.kill().await;
    }

    /// Stops etcd with SIGTERM, and with SIGKILL if it is still running after `STOP_GRACE`.
    pub(crate) async fn stop(mut self) {
        logfmt::info("Stopping etcd server...");
        if let Some(pid) = self.child.id().and_then(|p| i32::try_from(p).ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        if tokio::time::timeout(STOP_GRACE, self.child.wait()).await.is_err() {
            let _ = self.child.kill().await;
        }
    }
}

fn describe(status: std::io::Result<ExitStatus>) -> String {
    status.map_or_else(|e| e.to_string(), |s| s.to_string())
}

/// Copies the lines that an embedded etcd would log to standard error, each cut to `MAX_LINE_BYTES`, and reports when
/// etcd is ready.
async fn copy_lines(stderr: tokio::process::ChildStderr, ready: watch::Sender<bool>) {
    let mut reader = BufReader::new(stderr);
    let mut line = Vec::new();
    loop {
        let chunk = match reader.fill_buf().await {
            Ok(chunk) if !chunk.is_empty() => chunk,
            _ => return,
        };
        let (take, ends) = match chunk.iter().position(|b| *b == b'\n') {
            Some(at) => (at + 1, true),
            None => (chunk.len(), false),
        };
        let remaining = MAX_LINE_BYTES.saturating_sub(line.len());
        line.extend_from_slice(&chunk[..take.min(remaining)]);
        reader.consume(take);
        if ends {
            let text = String::from_utf8_lossy(&line);
            let text = text.trim_end();
            if !text.is_empty() && !text.contains(SIGNAL_RECEIVED) {
                logfmt::raw_line(text);
            }
            if text.contains(READY) {
                let _ = ready.send(true);
            }
            line.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_names_ports_and_files_as_k3s_does() {
        let layout = Layout { data: "/var/lib/rancher/k3s".into(), etc: "/etc/rancher".into() };
        let spec = EtcdSpec {
            layout: &layout,
            name: "server-1-68c493ea",
            node_ip: "192.168.200.1".parse().unwrap(),
            loopback: "127.0.0.1".parse().unwrap(),
            initial: Some(("server-1-68c493ea=https://192.168.200.1:2380".to_owned(), false)),
            purpose: Purpose::Serve,
            timing: &Timing { heartbeat_ms: 4_000, ..Timing::default() },
            fsync: true,
        };
        let text = config_text(&spec);
        assert!(!text.contains("fsync"), "{text}");
        for line in [
            "listen-client-urls: https://127.0.0.1:2379,https://192.168.200.1:2379",
            "listen-metrics-urls: http://127.0.0.1:2381",
            "listen-peer-urls: https://192.168.200.1:2380",
            "  cert-file: /var/lib/rancher/k3s/server/tls/etcd/peer-server-client.crt",
            "data-dir: /var/lib/rancher/k3s/server/db/etcd",
            // In nanoseconds: the file takes no other unit.
            "backend-batch-interval: 1000000000",
            "heartbeat-interval: 4000",
            "election-timeout: 5000",
            "initial-cluster-state: new",
            "logger: zap",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} not in\n{text}");
        }
        let [node_ip, loopback] = ["fd00:200::1", "::1"].map(|ip| ip.parse().unwrap());
        let text = config_text(&EtcdSpec { node_ip, loopback, ..spec });
        for line in [
            "listen-client-urls: https://[::1]:2379,https://[fd00:200::1]:2379",
            "listen-metrics-urls: http://[::1]:2381",
            "listen-peer-urls: https://[fd00:200::1]:2380",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} not in\n{text}");
        }
    }
}
