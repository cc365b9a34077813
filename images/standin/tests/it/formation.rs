//! A cluster forms, is watched by a client, loses its quorum, comes back: on real etcd.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use crate::common::{Api, Node, START_TIMEOUT, gone, wait_until};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::{Value, json};

const NODES: &str = "/api/v1/nodes";

fn kill(pid: u32, signal: Signal) {
    nix::sys::signal::kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

fn name(node: &Value) -> &str {
    node["metadata"]["name"].as_str().unwrap()
}

fn ready(node: &Value) -> Option<&str> {
    let conditions = node["status"]["conditions"].as_array()?;
    conditions.iter().find(|c| c["type"] == "Ready")?["status"].as_str()
}

/// Watches until all of `names` are Ready; returns the events seen per node.
async fn watch_ready(server: &Api, names: &[&str]) -> BTreeMap<String, Vec<String>> {
    let list = server.get(NODES).await;
    assert_eq!((&list["apiVersion"], &list["kind"]), (&"v1".into(), &"NodeList".into()));
    let mut seen: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in list["items"].as_array().unwrap() {
        seen.entry(name(node).to_owned()).or_default().push(format!("LIST {:?}", ready(node)));
    }
    let version = list["metadata"]["resourceVersion"].as_str().unwrap();
    let done = |seen: &BTreeMap<String, Vec<String>>| {
        names.iter().all(|n| seen.get(*n).and_then(|e| e.last()).is_some_and(|e| e.ends_with("Some(\"True\")")))
    };
    if done(&seen) {
        return seen;
    }
    let query = format!("{NODES}?watch=true&timeoutSeconds=120&allowWatchBookmarks=true&resourceVersion={version}");
    let mut events = server.watch(&query).await;
    while let Some(event) = events.next().await {
        let (kind, node) = (event["type"].as_str().unwrap(), &event["object"]);
        match kind {
            "ADDED" | "MODIFIED" => {}
            "BOOKMARK" => continue,
            _ => panic!("{event}"),
        }
        assert_eq!((&node["apiVersion"], &node["kind"]), (&"v1".into(), &"Node".into()));
        seen.entry(name(node).to_owned()).or_default().push(format!("{kind} {:?}", ready(node)));
        if done(&seen) {
            return seen;
        }
    }
    panic!("watch ended before {names:?} were Ready: {seen:?}");
}

fn roles(node: &Value) -> Vec<&str> {
    let labels = node["metadata"]["labels"].as_object().unwrap();
    labels.keys().filter_map(|k| k.strip_prefix("node-role.kubernetes.io/")).collect()
}

fn check_files(node: &Node) {
    let token = node.token();
    let (hash, rest) = token.strip_prefix("K10").unwrap().split_once("::server:").unwrap();
    assert!(hash.len() == 64 && rest.len() == 32 && (hash.to_owned() + rest).bytes().all(|b| b.is_ascii_hexdigit()));
    assert_eq!(node.mode("data/server/token"), 0o600);
    assert_eq!(fs::read_link(node.server("node-token")).unwrap(), node.server("token"));
    assert_eq!(fs::read_link(node.server("agent-token")).unwrap(), node.server("token"));
    for (file, mode) in [
        ("data/server/tls/server-ca.crt", 0o644),
        ("data/server/tls/server-ca.key", 0o600),
        ("data/server/tls/etcd/peer-server-client.crt", 0o644),
        ("data/server/tls/etcd/peer-server-client.key", 0o600),
        ("data/server/tls/etcd/server-client.crt", 0o644),
        ("data/server/tls/etcd/client.key", 0o600),
        ("data/server/tls/dynamic-cert.json", 0o600),
        ("data/server/cred/passwd", 0o600),
        ("data/server/cred/admin.kubeconfig", 0o644),
        ("data/server/db/etcd/config", 0o600),
        ("data/server/db/etcd/name", 0o600),
        ("etc/k3s/k3s.yaml", 0o640),
        ("etc/node/password", 0o600),
        ("data/server", 0o700),
    ] {
        assert_eq!(node.mode(file), mode, "{file}");
    }
    assert!(node.server("db/etcd/member/wal").is_dir());
    let name = fs::read_to_string(node.server("db/etcd/name")).unwrap();
    let suffix = name.strip_prefix(&format!("{}-", node.name)).unwrap();
    assert!(suffix.len() == 8 && suffix.bytes().all(|b| b.is_ascii_hexdigit()), "{name}");
}

async fn check_statuses(node: &Node) {
    for (path, status) in [
        ("/ping", 200),
        ("/cacerts", 200),
        ("/healthz", 401),
        ("/livez", 401),
        ("/readyz", 401),
        ("/readyz?verbose", 401),
        ("/version", 401),
        ("/api/v1/nodes", 401),
        ("/v1-k3s/server-bootstrap", 403),
        ("/v1-k3s/config", 403),
    ] {
        let (got, body) = node.request(path, None, None).await;
        assert_eq!(got, status, "{path}: {body}");
        if status != 200 {
            let value: serde_json::Value = serde_json::from_str(&body).unwrap();
            assert_eq!((&value["kind"], &value["code"]), (&"Status".into(), &status.into()));
        }
    }
    let ca = fs::read_to_string(node.server("tls/server-ca.crt")).unwrap();
    assert_eq!(node.request("/cacerts", None, None).await.1, ca);
    assert_eq!(node.request("/ping", None, None).await.1, "pong");
    let (status, body) = node.request("/readyz?verbose", None, Some("client-admin")).await;
    assert_eq!(status, 200);
    assert!(
        body.starts_with("[+]ping ok\n[+]log ok\n[+]etcd ok\n") && body.ends_with("readyz check passed\n"),
        "{body}"
    );
    // The token's password authenticates servers; a wrong one is 401 on k3s's paths.
    let token = node.token();
    let password = token.rsplit(':').next().unwrap();
    let basic = |user, password| Some((user, password));
    assert_eq!(node.request("/v1-k3s/server-bootstrap", basic("server", password), None).await.0, 200);
    assert_eq!(node.request("/v1-k3s/server-bootstrap", basic("node", password), None).await.0, 403);
    assert_eq!(node.request("/v1-k3s/server-bootstrap", basic("server", "wrong"), None).await.0, 401);
    assert_eq!(node.request("/api/v1/nodes", basic("server", "wrong"), None).await.0, 401);
    assert_eq!(node.request("/api/v1/nonsense", None, Some("client-admin")).await.0, 404);
}

/// Checks the last log lines and the status of a server in which a component of Kubernetes lost its lease.
#[track_caller]
fn assert_lost_election(log: &str, status: Option<i32>) {
    assert!(log.contains("] \"Failed to renew lease\" lock=\"kube-system/"), "{log}");
    assert!(log.contains("] \"Error retrieving lease lock\" err=\""), "{log}");
    let last = log.lines().last().unwrap();
    assert!(last.starts_with('E') && last.to_lowercase().ends_with("] \"leaderelection lost\""), "{log}");
    assert_eq!(status, Some(1), "{log}");
}

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const KUBERNETES_LEASES: [&str; 3] = ["kube-controller-manager", "kube-scheduler", "cloud-controller-manager"];
/// Gives k3s's own leases the times of [`long_lease_args`].
const LONG_LEASE_ENV: [(&str, &str); 2] =
    [("CATTLE_ELECTION_LEASE_DURATION", "60s"), ("CATTLE_ELECTION_RENEW_DEADLINE", "50s")];

fn wait_until_leading(node: &Node, leases: &[&str]) {
    for lease in leases {
        let leads = format!("\"Successfully acquired lease\" lock=\"kube-system/{lease}\"\n");
        wait_until(&leads, START_TIMEOUT, || node.log().contains(&leads));
    }
}

/// No flag reaches the leases `k3s` and `k3s-etcd`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_a_lease_of_k3s_itself_is_fatal() {
    let mut node = Node::new(23, 1);
    node.env = vec![("CATTLE_ELECTION_LEASE_DURATION", "9s"), ("CATTLE_ELECTION_RENEW_DEADLINE", "8s")];
    node.start("server", &long_lease_args().iter().map(String::as_str).collect::<Vec<_>>());
    node.wait_ready();
    wait_until_leading(&node, &["k3s", "k3s-etcd"]);
    for name in ["k3s", "k3s-etcd"] {
        let spec = node.api().get(&format!("{LEASES}/{name}")).await["spec"].take();
        assert_eq!((&spec["holderIdentity"], &spec["leaseDurationSeconds"]), (&json!("node-1"), &json!(9)));
        assert_eq!(spec["renewTime"].as_str().unwrap().len(), "2026-01-01T00:00:00.000000Z".len());
    }
    kill(node.etcd_pid(), Signal::SIGSTOP);
    assert_eq!(node.wait_exit(START_TIMEOUT).code(), Some(1));
    let log = node.log();
    assert!(log.contains("\"Failed to renew lease\" lock=\"kube-system/k3s"), "{log}");
    assert!(log.lines().last().unwrap().contains("level=fatal msg=\"leaderelection lost for k3s"), "{log}");
}

/// The arguments of a first server that tolerates a loss of quorum for almost a minute.
fn long_lease_args() -> Vec<String> {
    let components = ["kube-controller-manager", "kube-scheduler", "kube-cloud-controller-manager"];
    let longer = components.iter().flat_map(|component| {
        ["lease-duration=60s", "renew-deadline=50s"].map(|time| format!("--{component}-arg=leader-elect-{time}"))
    });
    std::iter::once("--cluster-init".to_owned()).chain(longer).collect()
}

/// If the datastore does not answer for longer than the renew deadline, the leading server exits. With longer timeouts,
/// it keeps running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeouts_decide_whether_a_stalled_datastore_is_fatal() {
    let (mut plain, mut scaled) = (Node::new(4, 1), Node::new(4, 2));
    plain.start("server", &["--cluster-init"]);
    scaled.env = LONG_LEASE_ENV.to_vec();
    scaled.start("server", &long_lease_args().iter().map(String::as_str).collect::<Vec<_>>());
    plain.wait_ready();
    scaled.wait_ready();
    for node in [&plain, &scaled] {
        wait_until_leading(node, &KUBERNETES_LEASES);
    }
    for node in [&plain, &scaled] {
        kill(node.etcd_pid(), Signal::SIGSTOP);
    }
    let status = plain.wait_exit(Duration::from_secs(40)).code();
    assert_lost_election(&plain.log(), status);
    kill(scaled.etcd_pid(), Signal::SIGCONT);
    let answers = tokio::time::timeout(START_TIMEOUT, async {
        while scaled.request("/readyz", None, Some("client-admin")).await.0 != 200 {}
    });
    answers.await.expect("not ready again");
    assert!(!scaled.log().contains("Failed to renew lease"), "{}", scaled.log());
    // SIGTERM also stops a server's etcd.
    let etcd = scaled.etcd_pid();
    assert_eq!(scaled.stop().code(), Some(0));
    wait_until("etcd is gone", START_TIMEOUT, || gone(etcd));
}

/// An etcd outside of any cluster. Dropping it kills the process.
struct Database {
    etcd: std::process::Child,
    _folder: tempfile::TempDir,
}

impl Database {
    fn start(ip: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let [clients, peers] = [2379, 2380].map(|port| format!("http://{ip}:{port}"));
        let mut etcd = std::process::Command::new("etcd");
        etcd.arg("--data-dir").arg(folder.path()).args(["--advertise-client-urls", &clients]);
        etcd.args(["--listen-client-urls", &clients, "--listen-peer-urls", &peers]).stderr(std::process::Stdio::null());
        Self { etcd: etcd.spawn().unwrap(), _folder: folder }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_share_a_datastore_outside_the_cluster() {
    let (mut first, mut second) = (Node::new(20, 1), Node::new(20, 2));
    let _database = Database::start("127.77.20.99");
    wait_until("etcd answers", START_TIMEOUT, || std::net::TcpStream::connect("127.77.20.99:2379").is_ok());
    let endpoint = ["--datastore-endpoint", "http://127.77.20.99:2379"];
    first.start("server", &endpoint);
    first.wait_ready();
    second.start("server", &[&endpoint[..], &["--token", &first.token()]].concat());
    second.wait_ready();
    assert_eq!(second.token(), first.token());
    watch_ready(&second.api(), &["node-1", "node-2"]).await;
    for node in first.api().get(NODES).await["items"].as_array().unwrap() {
        assert_eq!(roles(node), ["control-plane"]);
    }
    assert!(!first.server("db/etcd/member").exists(), "it has an etcd of its own");
    wait_until_leading(&first, &["k3s"]);
    assert!(!first.log().contains("kube-system/k3s-etcd"), "{}", first.log());
    // A server restarts with its data, and one with another token is refused.
    assert_eq!(first.stop().code(), Some(0));
    first.start("server", &endpoint);
    first.wait_ready();
    assert_eq!(second.stop().code(), Some(0));
    let mut stranger = Node::new(20, 3);
    stranger.start("server", &[&endpoint[..], &["--token", "another"]].concat());
    assert_eq!(stranger.wait_exit(START_TIMEOUT).code(), Some(1));
    assert!(stranger.log().contains("failed to bootstrap cluster data: bootstrap data already found and encrypted"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_forms_and_lives() {
    let (mut first, mut second, mut agent) = (Node::new(1, 1), Node::new(1, 2), Node::new(1, 3));
    first.start("server", &["--cluster-init", "--write-kubeconfig-mode", "0640", "--disable", "traefik,servicelb"]);
    first.wait_ready();
    check_files(&first);
    check_statuses(&first).await;
    assert!(first.etcd_health().await.contains("{\"health\":\"true\"}"));

    // A second server and an agent, watched by a client.
    let (url, token) = (first.url(), first.token());
    let watching = tokio::spawn({
        let (api, names) = (first.api(), [first.name.clone(), second.name.clone(), agent.name.clone()]);
        async move { watch_ready(&api, &[&names[0], &names[1], &names[2]]).await }
    });
    second.start("server", &["--server", &url, "--token", &token, "--node-label", "disk=fast"]);
    second.wait_ready();
    agent.start("agent", &["--server", &url, "--token", &token]);
    agent.wait_ready();
    let seen = watching.await.unwrap();
    assert_eq!(seen[&agent.name].first().map(String::as_str), Some("ADDED Some(\"False\")"), "{seen:?}");

    let members = first.members().await;
    let names: Vec<&str> = members.as_array().unwrap().iter().map(|m| m["name"].as_str().unwrap()).collect();
    assert_eq!(names.len(), 2, "{members}");
    assert!(names.iter().any(|n| n.starts_with("node-2-")), "{names:?}");
    assert_eq!(second.members().await.as_array().map(Vec::len), Some(2));
    assert_eq!(second.token(), token, "servers share their token");

    // Both servers give the same answers, and selectors work.
    let other = second.api();
    let list = other.get(NODES).await;
    assert_eq!(list["items"].as_array().unwrap().len(), 3);
    for node in list["items"].as_array().unwrap() {
        let expected: &[&str] = if name(node) == "node-3" { &[] } else { &["control-plane", "etcd"] };
        assert_eq!(roles(node), expected);
    }
    let fast = other.get(&format!("{NODES}?labelSelector=disk%3Dfast")).await;
    assert_eq!(fast["items"].as_array().unwrap().iter().map(name).collect::<Vec<_>>(), ["node-2"]);
    let node = other.get(&format!("{NODES}/node-1")).await;
    let addresses = node["status"]["addresses"].as_array().unwrap();
    assert!(addresses.iter().any(|a| a["type"] == "InternalIP" && a["address"] == first.ip.as_str()));
    assert!(node["spec"]["podCIDR"].as_str().unwrap().starts_with("10.42."));
    assert_eq!(other.get("/version").await["gitVersion"], "v0.0.0-standin");

    // SIGKILL also kills etcd. One of two members is no quorum: the other server becomes unready, and then exits.
    let etcd = second.etcd_pid();
    second.signal(Signal::SIGKILL);
    second.wait_exit(START_TIMEOUT);
    wait_until("etcd is gone", START_TIMEOUT, || gone(etcd));
    let (status, body) = first.request("/readyz?verbose", None, Some("client-admin")).await;
    assert_eq!(status, 500, "{body}");
    assert!(body.contains("[-]etcd failed: reason withheld\n") && body.ends_with("readyz check failed\n"), "{body}");
    let etcd = first.etcd_pid();
    let status = first.wait_exit(START_TIMEOUT).code();
    assert!(gone(etcd));
    assert_lost_election(&first.log(), status);

    // systemd restarts both. The killed server has the older log, so it cannot win an election. It must not raise the
    // term, since each higher term would restart the election timer of the one that can.
    let before = second.log().len();
    second.start("server", &["--server", &url, "--token", &token]);
    wait_until("node-2 asks for votes", START_TIMEOUT, || second.log()[before..].contains("candidate at term"));
    assert!(!second.log()[before..].contains("became candidate"), "{}", second.log_tail());

    // The cluster is back with its nodes.
    first.start("server", &["--cluster-init"]);
    first.wait_ready();
    second.wait_ready();
    assert_eq!(first.token(), token);
    assert!(second.log().contains("Managed etcd cluster bootstrap already complete and initialized"));
    watch_ready(&first.api(), &["node-1", "node-2", "node-3"]).await;

    // A new node may have the name of a deleted one and another password.
    assert_eq!(agent.stop().code(), Some(0));
    assert_eq!(first.api().delete(&format!("{NODES}/node-3")).await.0, 200);
    first.api().wait_for(NODES, "node-3", |node| node.is_none()).await;
    fs::remove_file(agent.path("etc/node/password")).unwrap();
    agent.start("agent", &["--server", &url, "--token", &token]);
    agent.wait_ready();
}

/// As with k3s, a server without any flags uses SQLite, and migrates to etcd with `--cluster-init`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_migrates_from_sqlite_to_etcd() {
    let mut node = Node::new(22, 1);
    node.start("server", &["--node-taint", "first=yes:NoSchedule"]);
    node.wait_ready();
    let uid = node.api().get(&format!("{NODES}/node-1")).await["metadata"]["uid"].clone();
    watch_ready(&node.api(), &["node-1"]).await;
    assert!(!node.log().contains("leaderelection"), "there are no elections with SQLite");
    // Taints are given to a node when it registers, and never again.
    let with_etcd = ["--cluster-init", "--node-taint", "late=yes:NoSchedule"];
    for (args, shown) in [(&[][..], &["control-plane"][..]), (&with_etcd[..], &["control-plane", "etcd"])] {
        assert_eq!(node.stop().code(), Some(0));
        node.start("server", args);
        node.wait_ready();
        let api = node.api();
        let is_shown = api.wait_for(NODES, "node-1", |node| node.is_some_and(|node| roles(node) == shown));
        let found = tokio::time::timeout(START_TIMEOUT, is_shown).await.unwrap().unwrap();
        assert_eq!(found["metadata"]["uid"], uid, "its data is lost");
        assert_eq!(found["spec"]["taints"], json!([{"key": "first", "value": "yes", "effect": "NoSchedule"}]));
    }
    assert!(node.log().contains("Migrating content from sqlite to etcd"));
}
