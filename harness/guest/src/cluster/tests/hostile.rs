//! Tests against API servers whose answers are endless, slow, malformed or redirects.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::Method;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::SshTarget;
use crate::answers::kinds::ResourceKind;
use crate::answers::kubeconfig::AdminIdentity;
use crate::answers::objects::ObjectKey;
use crate::cluster::api::{ClusterApi, ClusterError, ExpectedNode, ObjectQuery, WatchNote};
use crate::cluster::http::RequestSpec;
use crate::cluster::testing::{EMPTY_LIST, OK, Pki, Serves, TlsStream as Stream, client, request_path, server};
use crate::testing::Sshd;

const LONG: Duration = Duration::from_secs(20);

async fn endless(stream: &mut Stream, bytes: &[u8]) -> std::io::Result<()> {
    loop {
        stream.write_all(bytes).await?;
    }
}

#[tokio::test]
async fn an_endless_body_hits_the_size_limit() {
    let pki = Pki::new();
    let (addr, _) = server(&pki, async |_, mut stream| {
        stream.write_all(OK).await?;
        endless(&mut stream, &[b' '; 16 * 1024]).await
    })
    .await;
    let api = client(&pki, addr);
    let error = api.nodes().await.unwrap_err().to_string();
    assert_eq!(error, "server-1: Kubernetes API: the response is longer than 8388608 bytes");
    let error = api.readyz().await.unwrap_err().to_string();
    assert_eq!(error, "server-1: Kubernetes API: the response is longer than 262144 bytes");
}

#[tokio::test]
async fn endless_headers_hit_the_size_limit() {
    let pki = Pki::new();
    for line in [&b"x: "[..], &b"x: y\r\n"[..]] {
        let (addr, _) = server(&pki, async move |_, mut stream| {
            stream.write_all(b"HTTP/1.1 200 OK\r\n").await?;
            stream.write_all(line).await?;
            endless(&mut stream, if line.len() == 3 { &[b'y'; 16 * 1024] } else { line }).await
        })
        .await;
        let error = client(&pki, addr).nodes().await.unwrap_err();
        assert!(matches!(error, ClusterError::Unavailable { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_trickling_response_times_out() {
    let pki = Pki::new();
    let (addr, _) = server(&pki, async |_, mut stream| {
        stream.write_all(OK).await?;
        loop {
            stream.write_all(b" ").await?;
            stream.flush().await?;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    let api = client(&pki, addr).with_limits(Duration::from_millis(500), LONG);
    assert!(matches!(api.nodes().await, Err(ClusterError::TimedOut { .. })));
    assert!(matches!(api.readyz().await, Err(ClusterError::TimedOut { .. })));
}

#[tokio::test]
async fn a_silent_server_times_out() {
    let pki = Pki::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let api = client(&pki, listener.local_addr().unwrap()).with_limits(Duration::from_millis(200), LONG);
    assert!(matches!(api.nodes().await, Err(ClusterError::TimedOut { .. })));
}

/// Admission webhooks alone can take longer than any read.
#[tokio::test]
async fn a_change_may_take_longer_than_a_read() {
    let pki = Pki::new();
    let (addr, _) = server(&pki, async |_, mut stream| {
        tokio::time::sleep(Duration::from_millis(600)).await;
        stream.write_all(OK).await?;
        stream.write_all(EMPTY_LIST.as_bytes()).await?;
        stream.shutdown().await
    })
    .await;
    let api = client(&pki, addr).with_limits(Duration::from_millis(300), LONG);
    assert!(matches!(api.nodes().await, Err(ClusterError::TimedOut { .. })));
    let kind = ResourceKind::core("ConfigMap", "configmaps", true);
    let (namespace, name) = ("default".to_owned(), Some("a".to_owned()));
    let query = ObjectQuery { kind, namespace, name, fields: None, selector: None };
    api.apply(&query, &serde_json::json!({})).await.unwrap();
    api.delete(query).await.unwrap();
}

#[tokio::test]
async fn the_api_of_a_slow_guest_has_more_time() {
    let sshd = Sshd::start();
    let guest = sshd.connect(SshTarget { slowdown: 4.0, ..sshd.target() }).await.unwrap();
    let api = ClusterApi::new(&guest, &AdminIdentity::parse(&Pki::new().kubeconfig()).unwrap()).unwrap();
    let change = RequestSpec { method: Method::PATCH, path: "/", body: None };
    assert_eq!([RequestSpec::get("/"), change].map(|ask| api.limit_of(&ask).as_secs()), [60, 160]);
}

#[tokio::test]
async fn a_redirect_is_an_answer_and_not_followed() {
    let pki = Pki::new();
    let trap = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let there = trap.local_addr().unwrap();
    let (addr, connections) = server(&pki, move |_, mut stream| async move {
        let head = format!("HTTP/1.1 302 Found\r\nlocation: http://{there}/\r\ncontent-length: 5\r\n\r\nthere");
        stream.write_all(head.as_bytes()).await?;
        stream.shutdown().await
    })
    .await;
    let error = client(&pki, addr).nodes().await.unwrap_err();
    assert_eq!(error.to_string(), "server-1: Kubernetes API returned 302: there");
    assert_eq!(connections.load(Ordering::SeqCst), 1);
    assert!(
        tokio::time::timeout(Duration::from_millis(100), trap.accept()).await.is_err(),
        "the redirect was followed"
    );
}

#[tokio::test]
async fn malformed_fields_are_rejected_by_name() {
    let pki = Pki::new();
    let (addr, _) = server(&pki, async |_, mut stream| {
        let body = r#"{"metadata":{"resourceVersion":"1"},"items":[{"metadata":{"name":"../../\u001b[2J"}}]}"#;
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", body.len());
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(body.as_bytes()).await?;
        stream.shutdown().await
    })
    .await;
    let error = client(&pki, addr).nodes().await.unwrap_err().to_string();
    assert_eq!(error, "server-1: Kubernetes API: items[0].metadata.name: `../../\\x1b[2J` is not a valid node name");
}

/// Serves an empty node list, and lets `watch` respond to watches.
async fn watched<F, A>(pki: &Pki, watch: F) -> SocketAddr
where
    F: Fn(Stream) -> A + Copy + Send + Sync + 'static,
    A: Future<Output = std::io::Result<()>> + Send,
{
    let answer = move |path: String, mut stream: Stream| async move {
        stream.write_all(OK).await?;
        if path.contains("watch=true") {
            return watch(stream).await;
        }
        stream.write_all(EMPTY_LIST.as_bytes()).await?;
        stream.shutdown().await
    };
    server(pki, answer).await.0
}

/// Waits for a node that never appears, until `enough` API failures have been reported. Returns them.
async fn flaps(api: &ClusterApi, enough: usize) -> Vec<String> {
    let (sender, mut notes) = tokio::sync::mpsc::unbounded_channel();
    let wanted = [ExpectedNode { name: "server-1".into(), roles: ["etcd".to_owned()].into(), may_lack_cni: false }];
    let wait = api.wait_nodes_ready(&wanted, |note| {
        let _ = sender.send(match note {
            WatchNote::Nodes(_) => None,
            WatchNote::ApiError(error) => Some(error.to_string()),
        });
    });
    let collect = async {
        let mut flaps = Vec::new();
        while flaps.len() < enough {
            flaps.extend(notes.recv().await.unwrap());
        }
        flaps
    };
    tokio::select! {
        _ = wait => panic!("a node that never came is Ready"),
        flaps = tokio::time::timeout(Duration::from_secs(60), collect) => flaps.unwrap(),
    }
}

#[tokio::test]
async fn a_watch_with_an_endless_line_is_aborted() {
    let pki = Pki::new();
    let addr = watched(&pki, async |mut stream| endless(&mut stream, &[b'x'; 16 * 1024]).await).await;
    let flaps = flaps(&client(&pki, addr), 1).await;
    assert_eq!(flaps, ["server-1: Kubernetes API: a line of the response is longer than 4194304 bytes"]);
}

#[tokio::test]
async fn a_malformed_watch_event_is_reported() {
    let pki = Pki::new();
    let addr = watched(&pki, async |mut stream| {
        stream.write_all(b"{\"type\":\"ADDED\",\"object\":{\"metadata\":{\"name\":7}}}\n").await?;
        stream.shutdown().await
    })
    .await;
    let flaps = flaps(&client(&pki, addr), 1).await;
    assert!(flaps[0].contains("object.metadata.name: invalid type: integer `7`"), "{flaps:?}");
}

#[tokio::test]
async fn a_refused_watch_is_retried_with_backoff() {
    let pki = Pki::new();
    let (addr, connections) = server(&pki, async |path, mut stream| {
        if path.contains("watch=true") {
            stream.write_all(b"HTTP/1.1 500 X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").await?;
        } else {
            stream.write_all(OK).await?;
            stream.write_all(EMPTY_LIST.as_bytes()).await?;
        }
        stream.shutdown().await
    })
    .await;
    let api = client(&pki, addr);
    let wanted = [ExpectedNode { name: "server-1".into(), roles: Default::default(), may_lack_cni: false }];
    let wait = api.wait_nodes_ready(&wanted, |_| {});
    assert!(tokio::time::timeout(Duration::from_secs(2), wait).await.is_err());
    // Each list and each watch uses one connection. Without backoff from 50 ms, there would be about sixty.
    let made = connections.load(Ordering::SeqCst);
    assert!(made <= 14, "{made} connections");
}

#[tokio::test]
async fn a_watch_relists_after_its_size_limit() {
    let pki = Pki::new();
    let (addr, connections) = server(&pki, async |path, mut stream| {
        stream.write_all(OK).await?;
        if !path.contains("watch=true") {
            stream.write_all(EMPTY_LIST.as_bytes()).await?;
            return stream.shutdown().await;
        }
        let filling = "x".repeat(900 * 1024);
        for n in 0..100 {
            let object = format!("{{\"metadata\":{{\"name\":\"n{n}\"}},\"data\":\"{filling}\"}}");
            stream.write_all(format!("{{\"type\":\"ADDED\",\"object\":{object}}}\n").as_bytes()).await?;
        }
        std::future::pending().await
    })
    .await;
    let api = client(&pki, addr);
    let kind = ResourceKind::core("Secret", "secrets", true);
    let query = ObjectQuery { kind, namespace: "default".into(), name: None, fields: None, selector: None };
    let mut most = 0;
    let mut is_met = |objects: &BTreeMap<ObjectKey, serde_json::Value>| {
        most = most.max(objects.len());
        // A list, a watch, and the next list.
        connections.load(Ordering::SeqCst) >= 3
    };
    let mut on_error = |error: &ClusterError| panic!("{error}");
    let wait = api.wait_objects(&query, Duration::ZERO, &mut is_met, &mut on_error);
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
    // 32 MiB of objects, plus the one that exceeds the limit.
    assert_eq!(most, 37);
}

/// Runs on one thread: a watch that never pauses must not starve the timer.
#[tokio::test(flavor = "current_thread")]
async fn a_nonstop_watch_yields_and_is_rate_limited() {
    let pki = Pki::new();
    let acceptor = pki.acceptor();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    // A dedicated thread, so that it writes as fast as the client can read.
    let talker = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::from_std(listener).unwrap();
            for _ in 0..2 {
                let (tcp, _) = listener.accept().await.unwrap();
                let mut stream = acceptor.accept(tcp).await.unwrap();
                let path = request_path(&mut stream).await.unwrap();
                stream.write_all(OK).await.unwrap();
                if !path.contains("watch=true") {
                    stream.write_all(EMPTY_LIST.as_bytes()).await.unwrap();
                    let _ = stream.shutdown().await;
                    continue;
                }
                let mut lines = String::new();
                for n in 0..200 {
                    lines.push_str(&format!(
                        "{{\"type\":\"ADDED\",\"object\":{{\"metadata\":{{\"name\":\"n{n}\"}}}}}}\n"
                    ));
                    lines.push_str(&format!(
                        "{{\"type\":\"DELETED\",\"object\":{{\"metadata\":{{\"name\":\"n{n}\"}}}}}}\n"
                    ));
                }
                let _ = endless(&mut stream, lines.as_bytes()).await;
            }
        });
    });
    let api = client(&pki, addr);
    let mut reported = 0_u32;
    let wanted = [ExpectedNode { name: "server-1".into(), roles: Default::default(), may_lack_cni: false }];
    let wait = api.wait_nodes_ready(&wanted, |_| reported += 1);
    let began = std::time::Instant::now();
    assert!(tokio::time::timeout(Duration::from_secs(2), wait).await.is_err());
    let most = 64 + 4 * u32::try_from(began.elapsed().as_secs() + 1).unwrap();
    assert!(reported > 0 && reported <= most, "{reported} notes, at most {most}");
    drop(api);
    // A task on this thread closes the connection, so the thread must not block.
    tokio::task::spawn_blocking(move || talker.join().unwrap()).await.unwrap();
}

#[tokio::test]
async fn requests_share_a_connection_where_the_server_keeps_it() {
    let pki = Pki::new();
    let (addr, connections) = server(&pki, async |_, mut stream| {
        // The server accepts the next connection only once this returns.
        tokio::spawn(async move {
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{EMPTY_LIST}", EMPTY_LIST.len());
            while stream.write_all(head.as_bytes()).await.is_ok() && request_path(&mut stream).await.is_some() {}
        });
        Ok(())
    })
    .await;
    let api = client(&pki, addr);
    for _ in 0..3 {
        assert!(api.nodes().await.unwrap().is_empty());
    }
    assert_eq!(connections.load(Ordering::SeqCst), 1);

    for _ in 0..3 {
        tokio::try_join!(api.nodes(), api.nodes(), api.nodes()).unwrap();
    }
    assert_eq!(connections.load(Ordering::SeqCst), 3, "concurrent requests reuse their connections too");
}

#[tokio::test]
async fn a_closed_idle_connection_is_replaced() {
    let pki = Pki::new();
    let (addr, connections) = server(&pki, async |_, mut stream| {
        // The response does not announce that the connection will be closed.
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{EMPTY_LIST}", EMPTY_LIST.len());
        stream.write_all(head.as_bytes()).await?;
        stream.shutdown().await
    })
    .await;
    let api = client(&pki, addr);
    for _ in 0..3 {
        assert!(api.nodes().await.unwrap().is_empty());
    }
    assert_eq!(connections.load(Ordering::SeqCst), 3);
}
