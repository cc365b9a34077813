//! Tests of sending traces to a collector.

use std::time::{Duration, Instant};

use report::notify::{Collector, RetryConfig, SendError};

use crate::retry_config;
use crate::server::{BAD, BROKEN, MOVED, OK, Reply, SLOW, private_tls, site, site_with};

/// Sends a trace to a collector with these replies. Returns the result, and the requests that the collector got.
async fn send_trace(replies: &[Reply], retry_config: &RetryConfig) -> (Result<(), SendError>, Vec<String>) {
    let (base, served) = site(replies);
    let variable = |name: &str| match name {
        "OTEL_EXPORTER_OTLP_ENDPOINT" => Some(format!("{base}/otel/")),
        "OTEL_EXPORTER_OTLP_HEADERS" => Some("authorization=Bearer%20SECRET,x-team=edge".to_owned()),
        // Otherwise a refused trace is sent again as protobuf.
        "OTEL_EXPORTER_OTLP_PROTOCOL" => Some("http/json".to_owned()),
        _ => None,
    };
    let result = Collector::find(variable).unwrap().unwrap().send("{}", retry_config).await;
    let requests = served.requests();
    for request in &requests {
        assert!(
            request.starts_with("POST /otel/v1/traces HTTP/1.1\r\n") && request.ends_with("\r\n\r\n{}"),
            "{request}"
        );
        for header in ["content-type: application/json", "authorization: Bearer SECRET", "x-team: edge"] {
            assert!(request.contains(header), "{request}");
        }
    }
    if let Err(error) = &result {
        assert!(!format!("{error} {error:?}").contains("SECRET"), "{error:?}");
    }
    (result, requests)
}

#[tokio::test]
async fn retries_follow_the_otlp_rules() {
    const SOON: Reply = Reply::Raw("HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n");
    let began = Instant::now();
    assert!(matches!(send_trace(&[SOON, OK], &retry_config()).await, (Ok(()), requests) if requests.len() == 2));
    assert!(began.elapsed() >= Duration::from_secs(1), "it asked to wait");
    assert!(matches!(send_trace(&[SLOW], &retry_config()).await, (Ok(()), _)));
    assert!(
        matches!(send_trace(&[Reply::HangsUp, OK], &retry_config()).await, (Ok(()), requests) if requests.len() == 2)
    );
    for (reply, expected) in [
        (BAD, "returned 400 Bad Request: invalid blocks"),
        (BROKEN, "returned 500 Internal Server Error"),
        (MOVED, "returned 307 Temporary Redirect"),
        (
            Reply::Json(r#"{"partialSuccess":{"rejectedSpans":"3","errorMessage":"too old"}}"#),
            ": 3 spans were rejected: too old",
        ),
    ] {
        let (result, requests) = send_trace(&[reply], &retry_config()).await;
        let error = result.unwrap_err().to_string();
        assert!(error.ends_with(expected) && requests.len() == 1, "{error}");
    }
    let retry_config = RetryConfig { answer_timeout: Duration::from_secs(1), ..retry_config() };
    assert!(matches!(send_trace(&[Reply::Never], &retry_config).await, (Err(SendError::Silent { .. }), _)));
}

/// A trace as JSON, and the same as protobuf.
const TRACE: (&str, &str) =
    (r#"{"resourceSpans":[{"scopeSpans":[{"spans":[{"name":"x"}]}]}]}"#, "\x0a\x07\x12\x05\x12\x03\x2a\x01x");

/// Sends [`TRACE`] with this protocol. Returns the result, and for each request whether it was protobuf, and its body.
async fn send_with_protocol(protocol: &'static str, replies: &[Reply]) -> (Result<(), SendError>, Vec<(bool, String)>) {
    let (base, served) = site(replies);
    let variable = |name: &str| match name {
        "OTEL_EXPORTER_OTLP_ENDPOINT" => Some(base.clone()),
        "OTEL_EXPORTER_OTLP_PROTOCOL" => Some(protocol.to_owned()),
        _ => None,
    };
    let result = Collector::find(variable).unwrap().unwrap().send(TRACE.0, &retry_config()).await;
    let body = |request: String| {
        let (head, body) = request.split_once("\r\n\r\n").unwrap();
        (head.contains("content-type: application/x-protobuf"), body.to_owned())
    };
    (result, served.requests().into_iter().map(body).collect())
}

#[tokio::test]
async fn a_collector_gets_the_encoding_that_it_reads() {
    const NO_JSON: Reply = Reply::Raw("HTTP/1.1 415 Unsupported Media Type\r\nContent-Length: 0\r\n\r\n");
    const PARTLY: Reply = Reply::Raw("HTTP/1.1 200 OK\r\nContent-Length: 13\r\n\r\n\x0a\x0b\x08\x03\x12\x07too old");
    const REFUSED: Reply = Reply::Raw(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: application/x-protobuf\r\nContent-Length: 10\r\n\r\n\x12\x08no spans",
    );
    let (json, protobuf) = ((false, TRACE.0.to_owned()), (true, TRACE.1.to_owned()));
    for (protocol, replies, expected) in [
        ("http/protobuf", &[OK][..], vec![&protobuf]),
        ("http/json", &[OK], vec![&json]),
        ("", &[OK], vec![&json]),
        ("http/xml", &[OK], vec![&json]),
        ("", &[NO_JSON, OK], vec![&json, &protobuf]),
        ("", &[REFUSED, OK], vec![&json, &protobuf]),
    ] {
        let (result, requests) = send_with_protocol(protocol, replies).await;
        assert!(result.is_ok() && requests.iter().eq(expected), "{protocol}: {result:?} {requests:?}");
    }
    for (protocol, reply, expected) in [
        ("http/json", NO_JSON, "returned 415 Unsupported Media Type"),
        ("http/protobuf", PARTLY, ": 3 spans were rejected: too old"),
        ("http/protobuf", REFUSED, "returned 400 Bad Request: no spans"),
    ] {
        let (result, requests) = send_with_protocol(protocol, &[reply]).await;
        let error = result.unwrap_err().to_string();
        assert!(error.ends_with(expected) && requests.len() == 1, "{error}");
    }
}

#[tokio::test]
async fn collector_supports_mutual_tls() {
    let folder = tempfile::tempdir().unwrap();
    let (base, served) = site_with(&[OK], private_tls(folder.path()));
    let variable = |name: &str| {
        let file = match name {
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT" => return Some(base.clone()),
            "OTEL_EXPORTER_OTLP_CERTIFICATE" => "ca.pem",
            // The variable for traces wins over this one.
            "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE" => "none.pem",
            "OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE" => "client.pem",
            "OTEL_EXPORTER_OTLP_CLIENT_KEY" => "client.key",
            _ => return None,
        };
        Some(folder.path().join(file).to_str().unwrap().to_owned())
    };
    Collector::find(variable).unwrap().unwrap().send("{}", &retry_config()).await.unwrap();
    assert_eq!(served.requests().len(), 1);

    let other = |name: &str| variable(name).filter(|_| name != "OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE");
    let error = Collector::find(other).unwrap().unwrap().send("{}", &retry_config()).await.unwrap_err().to_string();
    assert!(error.contains("failed to read the client certificate") && error.contains("none.pem: "), "{error}");
}

#[test]
fn collector_is_configured_by_environment_variables() {
    let find = |variables: &[(&str, &str)]| {
        let value = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string());
        Collector::find(value).map(|found| found.is_some()).map_err(|error| error.to_string())
    };
    let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://otel.example:4318");
    assert_eq!(find(&[]), Ok(false));
    assert_eq!(find(&[endpoint]), Ok(true));
    assert_eq!(find(&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://localhost:4318/x")]), Ok(true));
    let within_cluster = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318");
    assert_eq!(find(&[within_cluster]), Ok(true));
    let error = find(&[within_cluster, ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=SECRET")]).unwrap_err();
    assert!(error.starts_with("OTEL_EXPORTER_OTLP_ENDPOINT") && !error.contains("SECRET"), "{error}");
    for off in [("OTEL_SDK_DISABLED", "True"), ("OTEL_TRACES_EXPORTER", "none")] {
        assert_eq!(find(&[endpoint, off]), Ok(false));
    }
    for (wrong, expected) in [
        (("OTEL_EXPORTER_OTLP_HEADERS", "SECRET"), "OTEL_EXPORTER_OTLP_HEADERS must be a list"),
        (("OTEL_EXPORTER_OTLP_HEADERS", "a b=SECRET"), "OTEL_EXPORTER_OTLP_HEADERS must be a list"),
        (("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"), "OTEL_EXPORTER_OTLP_PROTOCOL is grpc"),
        (("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "x.pem"), "OTEL_EXPORTER_OTLP_CLIENT_KEY must be set together with"),
        (("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "ftp://otel.example"), "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"),
    ] {
        let error = find(&[endpoint, wrong]).unwrap_err();
        assert!(error.starts_with(expected) && !error.contains("SECRET"), "{error}");
    }
}
