//! JSON wrappers: `journalctl -o json`, Docker's json-file driver, and log shippers.

use jiff::Timestamp;

use super::time;

type Fields = serde_json::Map<String, serde_json::Value>;

/// The contents of a JSON wrapper.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unwrapped {
    /// The wrapped line.
    pub message: Vec<u8>,
    pub at: Option<Timestamp>,
    /// Host name.
    pub node: Option<String>,
    /// Program.
    pub unit: Option<String>,
    pub pid: Option<u32>,
}

/// journald prints a field as text, as an array of bytes (not printable), as an array of texts (repeated), or as null
/// (too large).
fn field(value: Option<&serde_json::Value>) -> Option<Vec<u8>> {
    match value? {
        serde_json::Value::String(text) => Some(text.clone().into_bytes()),
        serde_json::Value::Array(items) => {
            let bytes: Option<Vec<u8>> = items.iter().map(|i| i.as_u64().and_then(|b| u8::try_from(b).ok())).collect();
            bytes.or_else(|| items.first().and_then(|i| i.as_str()).map(|s| s.as_bytes().to_vec()))
        }
        _ => None,
    }
}

fn text(value: Option<&serde_json::Value>) -> Option<String> {
    field(value).and_then(|bytes| String::from_utf8(bytes).ok())
}

/// Unwraps a JSON line. Returns `None` if it is not a wrapper (zap and audit lines are messages, not wrappers).
#[must_use]
pub fn unwrap(line: &[u8]) -> Option<Unwrapped> {
    let line = line.trim_ascii();
    // If the rows come from a single-line array, the first and last still carry its brackets.
    let line = line.strip_prefix(b"[").unwrap_or(line);
    let line = line.strip_suffix(b"]").unwrap_or(line);
    if line.first() != Some(&b'{') || line.last() != Some(&b'}') {
        return None;
    }
    // A cheap check before parsing: most JSON lines come from etcd itself.
    if line.starts_with(b"{\"level\":") {
        return None;
    }
    let fields: Fields = serde_json::from_slice(line).ok()?;
    if !fields.contains_key("MESSAGE") {
        // A JSON line with its own level or caller comes from a program and is not a wrapper.
        let is_own = ["level", "caller", "msg", "kind"].iter().any(|key| fields.contains_key(*key));
        return if is_own && !line.starts_with(b"{\"log\":") { None } else { shipped(&fields) };
    }
    let message = field(fields.get("MESSAGE"))?;
    let at = ["_SOURCE_REALTIME_TIMESTAMP", "__REALTIME_TIMESTAMP"]
        .iter()
        .find_map(|key| text(fields.get(*key)).and_then(|t| time::realtime_us(&t)));
    let unit = ["SYSLOG_IDENTIFIER", "_COMM"].iter().find_map(|key| text(fields.get(*key)));
    let pid = ["_PID", "SYSLOG_PID"].iter().find_map(|key| text(fields.get(*key)).and_then(|p| p.parse().ok()));
    Some(Unwrapped { message, at, node: text(fields.get("_HOSTNAME")), unit, pid })
}

/// A line as Docker (`log`), Loki (`line`), Vector or Fluent Bit (`message`) print it.
fn shipped(fields: &Fields) -> Option<Unwrapped> {
    let message = ["log", "line", "message"].iter().find_map(|key| fields.get(*key)?.as_str())?;
    let message = message.trim_end_matches(['\n', '\r']).as_bytes().to_vec();
    let at = ["time", "timestamp", "@timestamp", "date"]
        .iter()
        .find_map(|key| time::full(fields.get(*key)?.as_str()?.as_bytes())?.at);
    Some(Unwrapped { message, at, node: node(fields), unit: None, pid: None })
}

/// Fields in which log shippers store the host name or, as a fallback, the pod name.
const NODE_FIELDS: [&str; 9] =
    ["host", "hostname", "node_name", "nodename", "node", "pod_node_name", "instance", "pod_name", "pod"];

/// The host of a shipped line, from its top-level fields or its labels.
fn node(fields: &Fields) -> Option<String> {
    let groups = ["kubernetes", "labels", "fields"].iter().filter_map(|key| fields.get(*key)?.as_object());
    let places: Vec<&Fields> = std::iter::once(fields).chain(groups).collect();
    let name = |value: &serde_json::Value| {
        let name = value.as_str().or_else(|| value.get("name")?.as_str())?;
        (!name.is_empty()).then(|| name.to_owned())
    };
    NODE_FIELDS.iter().find_map(|key| places.iter().find_map(|place| name(place.get(*key)?)))
}

#[cfg(test)]
mod tests {
    use super::unwrap;

    #[test]
    fn log_shippers_are_unwrapped_and_programs_are_not() {
        for line in [
            r#"{"attrs":{"tag":"k3s"},"log":"lost\n","stream":"stderr","time":"2026-11-21T02:44:00.1Z"}"#,
            r#"{"timestamp":"2026-11-21T02:44:00.1Z","line":"lost","fields":{}}"#,
            r#"{"message":"lost","host":"server-1","@timestamp":"2026-11-21T02:44:00.1Z"}"#,
        ] {
            let got = unwrap(line.as_bytes()).unwrap();
            assert_eq!((got.message.as_slice(), got.at.is_some()), (&b"lost"[..], true), "{line}");
        }
        assert_eq!(unwrap(br#"{"ts":1795228957.1,"caller":"app/x.go:1","msg":"x","message":"y"}"#), None);
    }

    #[test]
    fn a_shipped_line_names_its_machine() {
        for fields in [
            r#""host":"server-1""#,
            r#""host":{"name":"server-1"}"#,
            r#""labels":{"job":"journal","nodename":"server-1"}"#,
            r#""kubernetes":{"pod_name":"k3s-0","host":"server-1"}"#,
            r#""kubernetes":{"pod_name":"server-1"}"#,
        ] {
            let line = format!(r#"{{"log":"lost\n",{fields}}}"#);
            assert_eq!(unwrap(line.as_bytes()).unwrap().node.as_deref(), Some("server-1"), "{line}");
        }
    }

    #[test]
    fn journald_text_bytes_and_repeated_fields() {
        let line = br#"{"MESSAGE":"hello","_HOSTNAME":"server-1","__REALTIME_TIMESTAMP":"1795228957000000","SYSLOG_IDENTIFIER":"k3s","_PID":"357"}"#;
        let got = unwrap(line).unwrap();
        assert_eq!(
            (got.message.as_slice(), got.node.as_deref(), got.unit.as_deref(), got.pid),
            (&b"hello"[..], Some("server-1"), Some("k3s"), Some(357))
        );
        assert_eq!(got.at.unwrap().to_string(), "2026-11-21T02:42:37Z");
        assert_eq!(unwrap(br#"{"MESSAGE" : [27, 91, 109, 104, 105]}"#).unwrap().message, b"\x1b[mhi");
        assert_eq!(unwrap(br#"{"MESSAGE":["one","two"]}"#).unwrap().message, b"one");
        assert_eq!(unwrap(br#"{"MESSAGE":null}"#), None);
    }

    #[test]
    fn docker_is_unwrapped_and_zap_is_not() {
        let got = unwrap(br#"{"log":"F1121 x \"q\"\n","stream":"stderr","time":"2026-11-21T02:44:00.1Z"}"#).unwrap();
        assert_eq!(got.message, br#"F1121 x "q""#);
        assert_eq!(
            unwrap(br#"{"level":"info","ts":"2026-11-21T02:32:37.596Z","caller":"embed/etcd.go:117","msg":"x"}"#),
            None
        );
        assert_eq!(unwrap(br#"{"log":"cut"#), None);
    }
}
