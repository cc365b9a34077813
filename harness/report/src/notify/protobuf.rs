//! Encodes OTLP messages as protobuf, and decodes a collector's responses.
//!
//! A trace is built once, as JSON. OTLP has the same fields in both encodings, so the messages are deserialized from it.
//! They have only the fields of `opentelemetry/proto/trace/v1/trace.proto` that the harness uses.

use prost::Message;
use serde::{Deserialize, Deserializer};

pub(crate) const CONTENT_TYPE: &str = "application/x-protobuf";

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Traces {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "hex")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    #[serde(deserialize_with = "hex")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "hex")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(uint32, tag = "6")]
    kind: u32,
    #[prost(fixed64, tag = "7")]
    #[serde(deserialize_with = "decimal")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    #[serde(deserialize_with = "decimal")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
    #[prost(uint32, tag = "12")]
    dropped_events_count: u32,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Event {
    #[prost(fixed64, tag = "1")]
    #[serde(deserialize_with = "decimal")]
    time_unix_nano: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(message, repeated, tag = "3")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(uint32, tag = "3")]
    code: u32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    string_value: Option<String>,
    #[prost(uint64, optional, tag = "3")]
    #[serde(deserialize_with = "decimal")]
    int_value: Option<u64>,
}

/// `ExportTraceServiceResponse`.
#[derive(Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<Rejection>,
}

/// `ExportTracePartialSuccess`, and `google.rpc.Status`, whose first field is a code.
#[derive(Message)]
struct Rejection {
    #[prost(uint64, tag = "1")]
    count: u64,
    /// Bytes, so that invalid UTF-8 does not hide the rejection.
    #[prost(bytes = "vec", tag = "2")]
    message: Vec<u8>,
}

/// JSON has 64-bit numbers as strings.
fn decimal<'de, D: Deserializer<'de>, T: From<u64>>(from: D) -> Result<T, D::Error> {
    Ok(String::deserialize(from)?.parse::<u64>().unwrap_or_default().into())
}

/// JSON has ids as hexadecimal digits.
fn hex<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    String::deserialize(from).map(|digits| decode_hex(&digits))
}

fn decode_hex(digits: &str) -> Vec<u8> {
    let pairs = digits.as_bytes().chunks(2).filter_map(|pair| std::str::from_utf8(pair).ok());
    pairs.filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}

/// Converts traces from JSON to protobuf.
pub(crate) fn traces(json: &str) -> serde_json::Result<Vec<u8>> {
    serde_json::from_str(json).map(|traces: Traces| traces.encode_to_vec())
}

/// Returns how many spans the collector rejected, and why.
pub(crate) fn rejected(answer: &[u8]) -> Option<(u64, String)> {
    let part = Response::decode(answer).ok()?.partial_success.filter(|part| part.count > 0)?;
    Some((part.count, String::from_utf8_lossy(&part.message).into_owned()))
}

/// Why a request was refused. A response that was truncated within its message is returned as it is.
pub(crate) fn reason(answer: &[u8]) -> String {
    let mut status = Rejection::default();
    let is_truncated = status.merge(answer).is_err() && status.message.is_empty();
    String::from_utf8_lossy(if is_truncated { answer } else { &status.message }).into_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The same trace, encoded by OpenTelemetry's Python library.
    const REFERENCE_ENCODING: &str = "0acf010a1d0a1b0a0c736572766963652e6e616d65120b0a096b337320746573747312ad010a100a076861726e6573731205302e312e3012\
        98010a100af7651916cd43dd8448eb211c80319c1208b7ad6b7169203331220800f067aa0ba902b72a086a6f696e20e29c97300139000057b1a417821841\
        0028c29fa51782184a160a0f6861726e6573732e617474656d7074120318ac025a2409005e2764a51782181205666174616c1a120a076d65737361676512\
        070a0570616e696360e8067a11120d746f6f6b20746f6f206c6f6e671802";

    #[test]
    fn trace_matches_the_reference_encoding() {
        let span = json!({
            "traceId": "0af7651916cd43dd8448eb211c80319c", "spanId": "b7ad6b7169203331", "parentSpanId": "00f067aa0ba902b7",
            "name": "join ✗", "kind": 1, "startTimeUnixNano": "1766000000000000000", "endTimeUnixNano": "1766000004000000000",
            "attributes": [{"key": "harness.attempt", "value": {"intValue": "300"}}],
            "events": [{
                "timeUnixNano": "1766000003000000000", "name": "fatal",
                "attributes": [{"key": "message", "value": {"stringValue": "panic"}}],
            }],
            "droppedEventsCount": 872, "status": {"code": 2, "message": "took too long"},
        });
        let resource = json!({"attributes": [{"key": "service.name", "value": {"stringValue": "k3s tests"}}]});
        let scope = json!({"name": "harness", "version": "0.1.0"});
        let document = json!({
            "resourceSpans": [{"resource": resource, "scopeSpans": [{"scope": scope, "spans": [span]}]}],
        });
        assert_eq!(support::text::hex(&traces(&document.to_string()).unwrap()), REFERENCE_ENCODING);
    }

    #[test]
    fn every_field_of_a_run_has_a_number() {
        let run = crate::testing::Record::failed(1, "product", "lost leader").attempt(3, 0).run();
        traces(&crate::otlp(&[run], &crate::TraceContext::default())).unwrap();
    }

    #[test]
    fn reference_responses_are_decoded() {
        assert_eq!(rejected(&decode_hex("0a0c08ac021207746f6f206f6c64")), Some((300, "too old".to_owned())));
        assert_eq!(reason(&decode_hex("080312086e6f207370616e73")), "no spans");
        assert!(reason(&decode_hex("080312086e6f207370")).ends_with("no sp"));
        for nothing in
            [&b""[..], b"\x0a\x00", b"\x0a\xff", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", b"ok", b"<html>"]
        {
            assert_eq!(rejected(nothing), None, "{nothing:?}");
        }
    }
}
