//! What the kubelet, the controllers and the API read from and write to objects: names, addresses, conditions and times.

use std::net::IpAddr;

use serde_json::{Value, json};

pub(crate) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// A node's addresses in the cluster's network, one for each family.
pub(crate) fn internal_addresses(node: &Value) -> impl Iterator<Item = IpAddr> {
    let addresses = node["status"]["addresses"].as_array().into_iter().flatten();
    let internal = addresses.filter(|address| address["type"] == "InternalIP");
    internal.filter_map(|address| address["address"].as_str()?.parse().ok())
}

/// Sets a condition; `lastTransitionTime` moves only with the status.
pub(crate) fn set_condition(object: &mut Value, kind: &str, status: &str, reason: &str, message: &str, now: &str) {
    let conditions = &mut object["status"]["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }
    let Some(conditions) = conditions.as_array_mut() else { return };
    let before = conditions.iter_mut().find(|c| c["type"] == kind);
    let transition = match &before {
        Some(c) if c["status"] == status => c["lastTransitionTime"].clone(),
        _ => json!(now),
    };
    let condition = json!({
        "type": kind, "status": status, "reason": reason, "message": message,
        "lastHeartbeatTime": now, "lastTransitionTime": transition,
    });
    match before {
        Some(slot) => *slot = condition,
        None => conditions.push(condition),
    }
}

/// An object's condition of the type `kind`.
pub(crate) fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    object["status"]["conditions"].as_array()?.iter().find(|c| c["type"] == kind)
}

/// The time as Kubernetes writes it: whole seconds, UTC.
pub(crate) fn now_text() -> String {
    format!("{:.0}", jiff::Timestamp::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transition_time_moves_only_with_the_status() {
        let mut node = json!({"metadata": {"name": "n"}});
        set_condition(&mut node, "Ready", "False", "r", "m", "t1");
        set_condition(&mut node, "Ready", "False", "r", "m", "t2");
        let ready = condition(&node, "Ready").unwrap();
        assert_eq!((&ready["lastTransitionTime"], &ready["lastHeartbeatTime"]), (&json!("t1"), &json!("t2")));
        set_condition(&mut node, "Ready", "True", "r", "m", "t3");
        assert_eq!(condition(&node, "Ready").unwrap()["lastTransitionTime"], "t3");
    }

    #[test]
    fn times_have_whole_seconds() {
        let now = now_text();
        assert!(now.ends_with('Z') && !now.contains('.'), "{now}");
        assert_eq!(now.len(), "2026-11-21T02:32:29Z".len());
    }
}
