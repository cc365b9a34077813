//! Servers and connections that fail midway, and error responses.

use std::time::Instant;

use super::*;

#[tokio::test]
async fn interrupted_download_is_resumed() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |request, _| match request.range() {
        None => Reply::ok(&k3s()).cut(700_000, 300_001),
        Some(start) if start < 500_000 => {
            let rest = 700_000 - start;
            Reply::rest(&k3s(), start, "\"one\"").cut(rest, 500_000 - start)
        }
        Some(start) => Reply::rest(&k3s(), start, "\"one\""),
    });
    bench.fetch(&server.base()).await.unwrap();
    let asked = server.asked("/k3s");
    let ranges: Vec<_> = asked.iter().map(Request::range).collect();
    assert_eq!(ranges, [None, Some(300_001), Some(500_000)]);
    assert_eq!(asked[1].header("if-range"), Some("\"one\""));
    assert_eq!(asked[1].header("accept-encoding"), Some("identity"));
    assert!(bench.retries()[0].0.contains("connection lost"), "{:?}", bench.retries());
    assert!(
        bench.has(|event| matches!(event, DownloadEvent::Started { resumed_from: 300_001, total: Some(700_000), .. }))
    );
    assert_eq!(std::fs::read(bench.folder().join("k3s")).unwrap(), k3s());
}

#[tokio::test]
async fn only_attempts_without_progress_count_against_the_limit() {
    let rest = |start: Option<usize>, bytes: usize| {
        let reply = start.map_or_else(|| Reply::ok(&k3s()), |start| Reply::rest(&k3s(), start, "\"one\""));
        reply.cut(700_000 - start.unwrap_or(0), bytes)
    };
    let server = release_server(&k3s(), move |request, _| rest(request.range(), 70_000));
    Bench::new().fetch(&server.base()).await.unwrap();
    assert_eq!(server.asked("/k3s").len(), 10);

    // A few bytes are no progress, and neither are the same bytes again.
    let server = release_server(&k3s(), move |request, _| rest(request.range(), 100));
    Bench::new().fetch(&server.base()).await.unwrap_err();
    assert_eq!(server.asked("/k3s").len(), 4);
    let server = release_server(&k3s(), move |_, _| rest(None, 300_000));
    Bench::new().fetch(&server.base()).await.unwrap_err();
    assert_eq!(server.asked("/k3s").len(), 5);
}

#[tokio::test]
async fn a_server_that_knows_no_ranges_sends_everything_again() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, number| match number {
        1 => Reply::ok(&k3s()).cut(700_000, 300_000),
        _ => Reply::ok(&k3s()),
    });
    bench.fetch(&server.base()).await.unwrap();
    assert_eq!(server.asked("/k3s")[1].range(), Some(300_000));
    assert_eq!(std::fs::read(bench.folder().join("k3s")).unwrap(), k3s());
}

#[tokio::test]
async fn file_that_changes_between_requests_is_not_spliced() {
    let old = || program(62, 650_000);
    // A correct server: `If-Range` no longer matches, so it sends the whole new file.
    let bench = Bench::new();
    let server = release_server(&k3s(), move |request, _| match (request.range(), request.header("if-range")) {
        (None, _) => Reply::new("200 OK", &[("ETag", "\"old\"")], &old()).cut(650_000, 300_000),
        (Some(_), Some("\"old\"")) => Reply::new("200 OK", &[("ETag", "\"new\"")], &k3s()),
        other => panic!("{other:?}"),
    });
    bench.fetch(&server.base()).await.unwrap();
    assert_eq!(server.asked("/k3s").len(), 2);

    // A server that ignores If-Range and shows another tag, or another length.
    for tag in ["\"new\"", "\"old\""] {
        let bench = Bench::new();
        let server = release_server(&k3s(), move |request, number| match (number, request.range()) {
            (1, _) => Reply::new("200 OK", &[("ETag", "\"old\"")], &old()).cut(650_000, 300_000),
            (2, Some(start)) => Reply::rest(&k3s(), start, tag),
            (3, None) => Reply::ok(&k3s()),
            other => panic!("{other:?}"),
        });
        bench.fetch(&server.base()).await.unwrap();
        let error = &bench.retries()[1].0;
        assert!(error.starts_with("failed to resume the download") && error.contains(" changed "), "{error}");
    }

    // A server that sends no validator to distinguish the two files: the digest reveals the mistake.
    let bench = Bench::new();
    let server = release_server(&k3s(), |request, number| match (number, request.range()) {
        (1, _) => Reply::new("200 OK", &[], &[9; 700_000]).cut(700_000, 300_000),
        (2, Some(start)) => Reply::rest(&k3s(), start, "W/\"weak\""),
        (3, None) => Reply::ok(&k3s()),
        other => panic!("{other:?}"),
    });
    bench.fetch(&server.base()).await.unwrap();
    assert_eq!(server.asked("/k3s")[1].header("if-range"), None);
    assert!(bench.has(|event| matches!(event, DownloadEvent::Restarted { .. })));
    assert_eq!(std::fs::read(bench.folder().join("k3s")).unwrap(), k3s());
}

#[tokio::test]
async fn wrong_digest_after_resuming_restarts_only_once() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |request, _| match request.range() {
        None => Reply::new("200 OK", &[], &[9; 700_000]).cut(700_000, 300_000),
        Some(start) => Reply::rest(&[9; 700_000], start, "W/\"weak\""),
    });
    let error = bench.fetch(&server.base()).await.unwrap_err();
    assert!(matches!(error, DownloadError::Digest { .. }), "{error}");
    assert_eq!(server.asked("/k3s").len(), 4, "put together twice");
    assert_eq!(bench.files(), Vec::<String>::new());
}

#[tokio::test]
async fn partial_file_longer_than_the_original_is_discarded() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |request, number| match (number, request.range()) {
        (1, _) => Reply::ok(&k3s()).cut(700_000, 300_000),
        (2, Some(_)) => Reply::new("416 Range Not Satisfiable", &[("Content-Range", "bytes */200000")], b""),
        (3, None) => Reply::ok(&k3s()),
        other => panic!("{other:?}"),
    });
    bench.fetch(&server.base()).await.unwrap();
    assert!(bench.retries()[1].0.contains("offset 300000 is past the end"), "{:?}", bench.retries());
}

#[tokio::test]
async fn stalled_server_times_out() {
    let short_timeouts = |base: &str| Options {
        connect_timeout: Duration::from_secs(1),
        stall_timeout: Duration::from_secs(1),
        ..options(base)
    };
    // The server stalls in the middle of the body: what has arrived is kept.
    let bench = Bench::new();
    let server = release_server(&k3s(), |request, _| match request.range() {
        None => Reply::ok(&k3s()).cut(700_000, 400_000).hang(),
        Some(start) => Reply::rest(&k3s(), start, "\"one\""),
    });
    bench.fetch_with(&short_timeouts(&server.base())).await.unwrap();
    assert_eq!(server.asked("/k3s")[1].range(), Some(400_000));
    assert!(bench.retries()[0].0.contains("stalled: almost no data received within 1 s"), "{:?}", bench.retries());

    // The server is not silent, but sends next to nothing.
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, number| match number {
        1 => Reply::ok(&k3s()).cut(700_000, 400_000).drip(),
        _ => Reply::ok(&k3s()),
    });
    bench.fetch_with(&short_timeouts(&server.base())).await.unwrap();
    assert!(bench.retries()[0].0.contains("stalled: almost no data received"), "{:?}", bench.retries());

    // The server never answers.
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, _| Reply::default().hang());
    let error = bench.fetch_with(&short_timeouts(&server.base())).await.unwrap_err();
    assert!(error.to_string().contains("stalled: no response within 2 s"), "{error}");
    assert_eq!(server.asked("/k3s").len(), 4);
}

#[tokio::test]
async fn lost_connections_are_tried_again() {
    let bench = Bench::new();
    let list = sums(&[("k3s", &k3s())]);
    let server = Server::start_with(Setup { resets: 2, tls: None }, move |request, number| {
        match (request.path().ends_with(".txt"), number) {
            (true, _) => Reply::ok(list.as_bytes()),
            (false, 1) => Reply::raw("HTTP/1.1 200 OK\r\nContent-Len"),
            (false, 2) => Reply::raw(""),
            (false, _) => Reply::ok(&k3s()),
        }
    });
    bench.fetch(&server.base()).await.unwrap();
    assert_eq!(bench.retries().len(), 4);
    assert!(bench.retries().iter().all(|(error, _)| error.contains("connection lost")), "{:?}", bench.retries());
}

#[tokio::test]
async fn only_transient_statuses_are_retried() {
    for code in ["500 Internal Server Error", "502 Bad Gateway", "503 Service Unavailable", "504 Gateway Timeout"] {
        let bench = Bench::new();
        let server = release_server(&k3s(), move |_, number| match number {
            1 => Reply::new(code, &[], b"later"),
            _ => Reply::ok(&k3s()),
        });
        bench.fetch(&server.base()).await.unwrap();
        assert_eq!(server.asked("/k3s").len(), 2, "{code}");
    }
    for code in
        ["400 Bad Request", "401 Unauthorized", "403 Forbidden", "404 Not Found", "410 Gone", "501 Not Implemented"]
    {
        let bench = Bench::new();
        let server = release_server(&k3s(), move |_, _| Reply::new(code, &[], b"never"));
        let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
        assert!(text.ends_with(&format!("/r/v9.9.9%2Bk3s1/k3s returned {code}")), "{text}");
        assert_eq!(server.asked("/k3s").len(), 1, "{code}");
    }
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, _| Reply::new("503 Service Unavailable", &[], b""));
    bench.fetch(&server.base()).await.unwrap_err();
    assert_eq!(server.asked("/k3s").len(), 4, "attempts are bounded");
}

#[tokio::test]
async fn retry_after_is_honoured_up_to_a_limit() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, number| match number {
        1 => Reply::new("429 Too Many Requests", &[("Retry-After", "1")], b""),
        _ => Reply::ok(&k3s()),
    });
    let began = Instant::now();
    bench.fetch(&server.base()).await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(990), "{:?}", began.elapsed());
    assert_eq!(bench.retries()[0].1, Duration::from_secs(1));

    let bench = Bench::new();
    let server = release_server(&k3s(), |_, _| Reply::new("429 Too Many Requests", &[("Retry-After", "3600")], b""));
    let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
    assert!(text.ends_with("returned 429 Too Many Requests (retry after 3600 s)"), "{text}");
    assert_eq!(server.asked("/k3s").len(), 1);
}

#[tokio::test]
async fn a_wrong_digest_is_final_and_leaves_nothing() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, _| Reply::ok(&program(62, 1_000)));
    let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
    assert!(text.contains(&digest(&k3s())) && text.contains(&digest(&program(62, 1_000))), "{text}");
    assert_eq!(server.asked("/k3s").len(), 1);
    assert_eq!(bench.files(), Vec::<String>::new());

    // A captive portal that answers every request with its own page.
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, _| Reply::ok(b"<!DOCTYPE html><title>Sign in</title>"));
    let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
    assert!(text.ends_with("(the file looks like a web page)"), "{text}");
    let bench = Bench::new();
    let server = Server::start(|_, _| Reply::ok(b"<!DOCTYPE html>"));
    let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
    assert!(text.contains("sha256sum-amd64.txt: failed to parse line 1: \"<!DOCTYPE html>\""), "{text}");
}

#[tokio::test]
async fn unexpected_responses_are_rejected_at_once() {
    let cases: [(Reply, &str); 4] = [
        (Reply::new("200 OK", &[("Content-Encoding", "gzip")], b"x"), "coding \"gzip\""),
        (Reply::rest(&k3s(), 5, "\"one\""), "expected the whole file, found status 206 Partial Content"),
        (Reply::raw("SSH-2.0-OpenSSH_9.2\r\n\r\n"), "invalid response from"),
        (Reply::new("200 OK", &[], b""), "(the file is empty)"),
    ];
    for (reply, expected) in cases {
        let bench = Bench::new();
        let server = release_server(&k3s(), move |_, _| reply.clone());
        let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
        assert_eq!(server.asked("/k3s").len(), 1, "{text}");
    }
    // Far more data than the file can have, with and without a `Content-Length`.
    let huge = "HTTP/1.1 200 OK\r\nContent-Length: 999999999999\r\n\r\n";
    let bench = Bench::new();
    let server = release_server(&k3s(), move |_, _| Reply::raw(huge).hang());
    let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
    assert!(text.contains("exceeds the limit of 536870912 bytes"), "{text}");
    let bench = Bench::new();
    let server = Server::start(|_, _| Reply::raw([b"HTTP/1.1 200 OK\r\n\r\n".as_slice(), &[b'a'; 300_000]].concat()));
    let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
    assert!(text.contains("sha256sum-amd64.txt exceeds the limit of 262144 bytes"), "{text}");
}
