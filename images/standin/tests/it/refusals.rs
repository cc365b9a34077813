//! What a node must reject, with k3s's messages and exit statuses.

use std::io::Read as _;
use std::process::Command;
use std::time::Duration;

use crate::common::{BIN, Node, START_TIMEOUT};

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const DIFFERENT: &str = "level=fatal msg=\"Failed to reconcile with temporary etcd: bootstrap data already found and \
                         encrypted with different token\"\n";
const BOOTSTRAP: &str = "level=fatal msg=\"Error: preparing server: failed to bootstrap cluster data: ";
const FIRST_CONTACT: &str = "failed to check if bootstrap data has been initialized: ";

/// A bound socket that does not listen, and its URL. Connections are refused as long as the socket is open.
fn refusing_server(address: &str) -> (tokio::net::TcpSocket, String) {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(address.parse().unwrap()).unwrap();
    (closed, format!("https://{address}"))
}

#[test]
fn data_of_another_token_is_fatal() {
    let mut node = Node::new(2, 1);
    node.start("server", &["--cluster-init", "--token", "baked-into-the-image"]);
    node.wait_ready();
    assert!(node.token().ends_with("::server:baked-into-the-image"));
    assert_eq!(node.stop().code(), Some(0));

    // The same datastore, another token: as a new cluster and as one that joins (without a request to it).
    let (_closed, nobody) = refusing_server("127.77.2.99:6443");
    for args in [vec!["--cluster-init"], vec!["--server", &nobody]] {
        let args = [args, vec!["--token", "another"]].concat();
        node.start("server", &args);
        assert_eq!(node.wait_exit(EXIT_TIMEOUT).code(), Some(1), "{}", node.log());
        let log = node.log();
        assert!(log.ends_with(DIFFERENT), "{log}");
    }

    // Without a token, the server uses the stored one, which still works.
    node.start("server", &["--cluster-init"]);
    node.wait_ready();
    assert!(node.token().ends_with("::server:baked-into-the-image"));
}

#[test]
fn failed_joins_report_the_reason() {
    let mut first = Node::new(3, 1);
    first.start("server", &["--cluster-init"]);
    first.wait_ready();
    let (url, token) = (first.url(), first.token());
    let mut joiner = Node::new(3, 2);
    let hash = token.strip_prefix("K10").and_then(|t| t.split("::").next()).unwrap().to_owned();
    let wrong_password = format!("K10{hash}::server:0123456789abcdef0123456789abcdef");
    let zeros = "0".repeat(64);
    let wrong_hash = token.replace(&hash, &zeros);
    let prefix = format!("{BOOTSTRAP}{FIRST_CONTACT}failed to validate token: ");
    let (_closed, nobody) = refusing_server("127.77.3.99:6443");
    for (args, expected) in [
        (vec!["--server", &url], format!("{BOOTSTRAP}{FIRST_CONTACT}token is required to join a cluster\"")),
        (vec!["--server", &url, "--token", &wrong_password], format!("{BOOTSTRAP}not authorized\"")),
        (
            vec!["--server", &url, "--token", &wrong_hash],
            format!("{prefix}token CA hash does not match the Cluster CA certificate hash: {zeros} != {hash}\""),
        ),
        (
            vec!["--server", &nobody, "--token", &token],
            format!(
                "{prefix}failed to get CA certs: Get \\\"{nobody}/cacerts\\\": dial tcp 127.77.3.99:6443: connect: connection refused\""
            ),
        ),
    ] {
        joiner.start("server", &args);
        assert_eq!(joiner.wait_exit(EXIT_TIMEOUT).code(), Some(1));
        let log = joiner.log();
        assert!(log.trim_end().ends_with(&expected), "{log}\n\nexpected {expected}");
    }
    // None of it left a member behind, and the right token still joins.
    let args = ["--server", url.as_str(), "--token", token.as_str()];
    joiner.start("server", &args);
    joiner.wait_ready();

    // A third server with a name that is taken.
    let mut twin = Node::new(3, 3);
    twin.name = joiner.name.clone();
    twin.start("server", &args);
    // k3s shuts down in order, as after any failure of one of its parts.
    assert_eq!(twin.wait_exit(EXIT_TIMEOUT).code(), Some(0));
    let why = "level=error msg=\"Shutdown request received: \\\"etcd cluster join failed: duplicate node name found";
    assert!(twin.log().contains(why), "{}", twin.log());

    // An agent with a wrong token waits and says so; an agent whose name is taken is rejected.
    let mut agent = Node::new(3, 4);
    agent.start("agent", &["--server", &url, "--token", &wrong_hash]);
    crate::common::wait_until("the agent complains", START_TIMEOUT, || {
        agent
            .log()
            .contains(&format!("Failed to validate connection to cluster at {url}: token CA hash does not match"))
    });
    assert_eq!(agent.stop().code(), Some(0));
    agent.name = joiner.name.clone();
    agent.start("agent", &["--server", &url, "--token", &token]);
    crate::common::wait_until("the agent is rejected", START_TIMEOUT, || {
        agent.log().contains("server is not ready: ")
            && agent.log().contains("/agent/serving-kubelet.crt: Node password rejected, duplicate hostname")
    });
}

/// A joining server exits if the server that it joins closes the connection, and waits if that one has no quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_a_server_that_is_not_up() {
    let (mut first, mut second, mut joiner) = (Node::new(5, 1), Node::new(5, 2), Node::new(5, 3));
    first.start("server", &["--cluster-init"]);
    first.wait_ready();
    let token = first.token();
    second.start("server", &["--server", &first.url(), "--token", &token]);
    second.wait_ready();

    let leaving = std::net::TcpListener::bind("127.77.5.99:6443").unwrap();
    let hangs_up = std::thread::spawn(move || {
        // k3s ignores the failure of its first request.
        for mut connection in leaving.incoming().take(2).map(Result::unwrap) {
            // Reads everything that was sent: a connection that is closed with unread data is reset.
            connection.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            while connection.read(&mut [0; 4096]).is_ok_and(|bytes| bytes > 0) {}
        }
    });
    let url = "https://127.77.5.99:6443";
    joiner.start("server", &["--server", url, "--token", &token]);
    assert_eq!(joiner.wait_exit(EXIT_TIMEOUT).code(), Some(1));
    let expected = format!("failed to validate token: failed to get CA certs: Get \\\"{url}/cacerts\\\": EOF\"\n");
    assert!(joiner.log().ends_with(&expected), "{}", joiner.log());
    hangs_up.join().unwrap();

    // One of two members is no quorum: the server hands out its certificates, but has no API.
    assert_eq!((first.stop().code(), second.stop().code()), (Some(0), Some(0)));
    second.start("server", &[]);
    crate::common::wait_until("the API listens", START_TIMEOUT, || {
        std::net::TcpStream::connect((second.ip.as_str(), 6443)).is_ok()
    });
    assert_eq!(second.request("/cacerts", None, None).await.0, 200);
    let (status, body) = second.request("/readyz", None, Some("client-admin")).await;
    assert!(status == 503 && body.contains("apiserver not ready"), "{status} {body}");
    joiner.start("server", &["--server", &second.url(), "--token", &token]);
    crate::common::wait_until("the joiner waits", START_TIMEOUT, || {
        joiner.log().contains("Waiting to retrieve etcd cluster member list: ")
    });
    assert_eq!(joiner.stop().code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_only_etcd_refuses_api_requests() {
    let mut node = Node::new(21, 1);
    node.start(
        "server",
        &["--cluster-init", "--disable-apiserver", "--disable-controller-manager", "--disable-scheduler"],
    );
    node.wait_ready();
    let (status, body) = node.request("/readyz", None, Some("client-admin")).await;
    assert!(status == 503 && body.contains("apiserver disabled"), "{status} {body}");
    assert_eq!(node.request("/cacerts", None, None).await.0, 200, "others can join through it");
}

#[test]
fn command_lines() {
    let run = |args: &[&str]| {
        let out = Command::new(BIN).args(args).output().unwrap();
        let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
        (out.status.code(), text(&out.stdout), text(&out.stderr))
    };
    let (code, out, _) = run(&["--version"]);
    assert_eq!(code, Some(0));
    assert!(out.starts_with("k3s version v0.0.0-standin ("), "{out}");
    let (code, out, err) = run(&["server", "--no-deploy", "traefik"]);
    assert_eq!(code, Some(1));
    assert!(out.starts_with("Incorrect Usage: flag provided but not defined: -no-deploy"), "{out}");
    assert!(err.trim_end().ends_with("level=fatal msg=\"Error: flag provided but not defined: -no-deploy\""), "{err}");
    let (code, _, err) = run(&["kubectl", "exec", "x"]);
    assert_eq!(code, Some(1));
    assert!(err.starts_with("error: the stand-in's kubectl supports only"), "{err}");
}
