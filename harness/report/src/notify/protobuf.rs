//! Encodes OTLP messages as protobuf, and decodes a collector's responses
//! (<https://protobuf.dev/programming-guides/encoding>).
//!
//! A trace is built once, as JSON. OTLP has the same fields in both encodings, so a table of field numbers is enough to
//! convert it.

use serde_json::Value;

/// The content type of requests and answers in protobuf.
pub(crate) const CONTENT_TYPE: &str = "application/x-protobuf";

/// How a value is written, in JSON and in protobuf.
enum Kind {
    Text,
    /// Bytes, which are hexadecimal digits in JSON.
    Id,
    /// A varint. JSON has the 64-bit ones as strings.
    Number,
    /// A fixed-width 64-bit number.
    Fixed,
    Message(&'static [Field]),
}

/// A field's name in JSON, its number, and how it is written.
type Field = (&'static str, u64, Kind);

const TRACES: &[Field] = &[("resourceSpans", 1, Kind::Message(RESOURCE_SPANS))];
const RESOURCE_SPANS: &[Field] =
    &[("resource", 1, Kind::Message(&[ATTRIBUTES])), ("scopeSpans", 2, Kind::Message(SCOPE_SPANS))];
const SCOPE_SPANS: &[Field] = &[("scope", 1, Kind::Message(SCOPE)), ("spans", 2, Kind::Message(SPAN))];
const SCOPE: &[Field] = &[("name", 1, Kind::Text), ("version", 2, Kind::Text)];
const SPAN: &[Field] = &[
    ("traceId", 1, Kind::Id),
    ("spanId", 2, Kind::Id),
    ("parentSpanId", 4, Kind::Id),
    ("name", 5, Kind::Text),
    ("kind", 6, Kind::Number),
    ("startTimeUnixNano", 7, Kind::Fixed),
    ("endTimeUnixNano", 8, Kind::Fixed),
    ("attributes", 9, Kind::Message(ATTRIBUTE)),
    ("events", 11, Kind::Message(EVENT)),
    ("droppedEventsCount", 12, Kind::Number),
    ("status", 15, Kind::Message(&[("message", 2, Kind::Text), ("code", 3, Kind::Number)])),
];
const EVENT: &[Field] =
    &[("timeUnixNano", 1, Kind::Fixed), ("name", 2, Kind::Text), ("attributes", 3, Kind::Message(ATTRIBUTE))];
const ATTRIBUTES: Field = ("attributes", 1, Kind::Message(ATTRIBUTE));
const ATTRIBUTE: &[Field] = &[
    ("key", 1, Kind::Text),
    ("value", 2, Kind::Message(&[("stringValue", 1, Kind::Text), ("intValue", 3, Kind::Number)])),
];

/// Writes traces as protobuf, from their JSON.
pub(crate) fn traces(document: &Value) -> Vec<u8> {
    encode_message(document, TRACES)
}

fn encode_message(document: &Value, fields: &[Field]) -> Vec<u8> {
    let is_known = |name: &String| fields.iter().any(|(expected, ..)| expected == name);
    debug_assert!(document.as_object().is_some_and(|values| values.keys().all(is_known)), "{document}");
    let mut out = Vec::new();
    for (name, number, kind) in fields {
        let values = document
            .get(name)
            .map_or(&[][..], |value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        for value in values {
            let text = value.as_str().unwrap_or_default();
            let integer = || value.as_u64().or_else(|| text.parse().ok()).unwrap_or_default();
            let (wire_type, content) = match kind {
                Kind::Number => (0, varint(integer())),
                Kind::Fixed => (1, integer().to_le_bytes().to_vec()),
                Kind::Text => (2, text.as_bytes().to_vec()),
                Kind::Id => (2, decode_hex(text)),
                Kind::Message(fields) => (2, encode_message(value, fields)),
            };
            out.extend(varint(number << 3 | wire_type));
            if wire_type == 2 {
                out.extend(varint(content.len() as u64));
            }
            out.extend(content);
        }
    }
    out
}

/// Encodes a varint: seven bits per byte, lowest first, with the high bit set if more bytes follow.
fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value > 0x7f {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

/// Decodes hexadecimal digits.
fn decode_hex(digits: &str) -> Vec<u8> {
    let pairs = digits.as_bytes().chunks(2).filter_map(|pair| std::str::from_utf8(pair).ok());
    pairs.filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}

/// Returns how many spans the collector rejected, and why (`ExportTraceServiceResponse`).
pub(crate) fn rejected(answer: &[u8]) -> Option<(u64, String)> {
    let (_, part) = find_field(answer, 1)?;
    Some((
        find_field(part, 1)?.0,
        find_field(part, 2).map(|(_, why)| String::from_utf8_lossy(why).into_owned()).unwrap_or_default(),
    ))
}

/// Why a request was refused (`google.rpc.Status`).
pub(crate) fn reason(answer: &[u8]) -> String {
    find_field(answer, 2).map(|(_, text)| String::from_utf8_lossy(text).into_owned()).unwrap_or_default()
}

/// Finds a field by number, and returns its varint value or its bytes. Returns `None` for malformed data.
fn find_field(mut message: &[u8], wanted: u64) -> Option<(u64, &[u8])> {
    loop {
        let key = read_varint(&mut message)?;
        let (value, length) = match key & 7 {
            0 => (read_varint(&mut message)?, 0),
            1 => (0, 8),
            2 => (0, usize::try_from(read_varint(&mut message)?).ok()?),
            5 => (0, 4),
            _ => return None,
        };
        // The last field of a truncated response may be incomplete. Use the part that is there.
        let (content, rest) = message.split_at(length.min(message.len()));
        if key >> 3 == wanted {
            return Some((value, content));
        }
        message = rest;
    }
}

fn read_varint(message: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = message.split_first()?;
        *message = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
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
        let encoded = traces(&json!({
            "resourceSpans": [{"resource": resource, "scopeSpans": [{"scope": scope, "spans": [span]}]}],
        }));
        assert_eq!(support::text::hex(&encoded), REFERENCE_ENCODING);
    }

    #[test]
    fn reference_responses_are_decoded() {
        assert_eq!(rejected(&decode_hex("0a0c08ac021207746f6f206f6c64")), Some((300, "too old".to_owned())));
        assert_eq!(reason(&decode_hex("080312086e6f207370616e73")), "no spans");
        for nothing in
            [&b""[..], b"\x0a\x00", b"\x0a\xff", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", b"ok", b"<html>"]
        {
            assert_eq!(rejected(nothing), None, "{nothing:?}");
        }
    }
}
