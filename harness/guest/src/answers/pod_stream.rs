//! Reads the outcome of `exec` and `port-forward` from the channels of their WebSocket.

use std::collections::BTreeMap;

use serde_json::Value;

use super::output::quoted;

/// What has arrived so far, by channel.
pub(crate) type Channels = BTreeMap<u8, Vec<u8>>;

const EXEC_STATUS: u8 = 3;
const FORWARD_DATA: u8 = 0;
const FORWARD_ERROR: u8 = 1;

/// Whether the program has succeeded. `None` while it runs.
pub(crate) fn exec_result(channels: &Channels) -> Option<Result<(), String>> {
    let status: Value = serde_json::from_slice(channels.get(&EXEC_STATUS)?).ok()?;
    if status["status"] == "Success" {
        return Some(Ok(()));
    }
    Some(Err(last_causes(status["message"].as_str().unwrap_or("the program has failed"))))
}

/// Whether the pod has answered on the forwarded port. `None` until that is known.
pub(crate) fn forward_result(channels: &Channels) -> Option<Result<(), String>> {
    // Each channel begins with the port's number, in two bytes.
    let content = |channel: u8| channels.get(&channel)?.get(2..).filter(|rest| !rest.is_empty());
    if content(FORWARD_DATA).is_some() {
        return Some(Ok(()));
    }
    Some(Err(last_causes(&String::from_utf8_lossy(content(FORWARD_ERROR)?))))
}

fn last_causes(message: &str) -> String {
    quoted(k3s::error_chain::root_cause(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_stream_is_not_yet_a_success() {
        let on = |channel: u8, data: &str| Channels::from([(channel, data.as_bytes().to_vec())]);
        assert_eq!(exec_result(&on(1, "")), None);
        assert_eq!(exec_result(&on(3, r#"{"status": "Success"}"#)), Some(Ok(())));
        assert_eq!(exec_result(&on(3, r#"{"status": "Failure", "message": "no pty"}"#)), Some(Err("no pty".into())));
        assert_eq!(forward_result(&on(0, "P\0")), None);
        assert_eq!(forward_result(&on(0, "P\0HTTP/1.1 200 OK")), Some(Ok(())));
        assert_eq!(forward_result(&on(1, "P\0refused")), Some(Err("refused".into())));
    }
}
