//! Reads node objects of the Kubernetes API, from lists and from watches.
//!
//! An API object has many fields; unused ones are skipped. Source: `k8s.io/api/core/v1/types.go`,
//! <https://kubernetes.io/docs/reference/using-api/api-concepts/>.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use jiff::Timestamp;
use k3s::labels::ROLE_PREFIX;
use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, Visitor};

use super::installed::Settings;
use super::json::{self, AtMost};
use super::refused::{Refused, excerpt, excerpt_with_end};

/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 256;
/// Maximum number of conditions, and of addresses, per node.
const PARTS_MAX: usize = 64;
/// Maximum number of roles per node.
const ROLES_MAX: usize = 32;
/// Maximum lengths of an object name (a DNS-1123 subdomain) and of a role.
const NAME_MAX_BYTES: usize = 253;
const ROLE_MAX_BYTES: usize = 63;
/// Maximum length of a `resourceVersion`. etcd's revisions have up to 20 digits.
const VERSION_MAX_BYTES: usize = 64;

/// The parts of a node object that matter while a cluster forms.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct NodeState {
    pub name: String,
    /// Whether the condition `Ready` is `True`.
    pub ready: bool,
    /// If the node is not Ready: the condition's reason and message, or a note that it has no condition yet.
    pub reason: String,
    /// Names after `node-role.kubernetes.io/` among the labels.
    pub roles: BTreeSet<String>,
    /// The addresses of type `InternalIP`, one of each family that the cluster has.
    pub internal_ips: Vec<IpAddr>,
    /// `nodeInfo.kubeletVersion`.
    pub version: Option<String>,
    /// False if its kubelet reports the container runtime `none`.
    #[serde(skip)]
    pub has_runtime: bool,
    /// What its k3s runs with, once k3s has published that.
    #[serde(skip)]
    pub settings: Option<Settings>,
}

/// All nodes, and the version from which a watch continues.
#[derive(Debug, PartialEq, Eq)]
pub struct NodeList {
    /// The nodes by name.
    pub nodes: BTreeMap<String, NodeState>,
    /// When each node's kubelet last wrote the node's status.
    pub heartbeats: BTreeMap<String, Timestamp>,
    /// The list's `resourceVersion`, checked to be safe in a URL.
    pub version: String,
}

/// One event of a watch.
#[derive(Debug, PartialEq, Eq)]
pub enum NodeEvent {
    /// A node was added or has changed.
    Changed(NodeState),
    /// The node of this name was deleted.
    Deleted(String),
    /// No node has changed: the event only has a newer version for the next watch.
    Bookmark,
    /// The watch has failed.
    Failed(ApiStatus),
}

/// An error response from the API.
#[derive(Debug, PartialEq, Eq)]
pub struct ApiStatus {
    /// An HTTP status.
    pub code: u16,
    pub message: String,
}

#[derive(Deserialize)]
struct List {
    metadata: ListMeta,
    items: AtMost<Object, NODES_MAX>,
}

#[derive(Deserialize)]
struct ListMeta {
    #[serde(rename = "resourceVersion")]
    resource_version: String,
}

#[derive(Deserialize)]
struct Object {
    metadata: Meta,
    status: Option<Status>,
}

#[derive(Deserialize)]
struct Meta {
    name: String,
    #[serde(default)]
    labels: Roles,
    annotations: Option<Annotations>,
}

#[derive(Deserialize)]
struct Annotations {
    #[serde(rename = "k3s.io/node-args")]
    args: Option<String>,
    #[serde(rename = "k3s.io/node-env")]
    variables: Option<String>,
}

#[derive(Deserialize)]
struct Status {
    #[serde(default)]
    conditions: AtMost<Condition, PARTS_MAX>,
    #[serde(default)]
    addresses: AtMost<Address, PARTS_MAX>,
    #[serde(rename = "nodeInfo")]
    node_info: Option<NodeInfo>,
}

#[derive(Deserialize)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
    reason: Option<String>,
    message: Option<String>,
    #[serde(rename = "lastHeartbeatTime")]
    heartbeat: Option<String>,
}

#[derive(Deserialize)]
struct Address {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

#[derive(Deserialize)]
struct NodeInfo {
    #[serde(rename = "kubeletVersion")]
    kubelet_version: String,
    #[serde(default, rename = "containerRuntimeVersion")]
    runtime: String,
}

#[derive(Deserialize)]
struct Kind {
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Deserialize)]
struct Of<T> {
    object: T,
}

#[derive(Deserialize)]
struct Named {
    metadata: Meta,
}

#[derive(Deserialize)]
struct StatusObject {
    #[serde(default)]
    message: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    code: u16,
}

impl NodeList {
    /// Parses a list response.
    pub fn parse(body: &[u8]) -> Result<Self, Refused> {
        let List { metadata, items } = json::read(body)?;
        let version = metadata.resource_version;
        if !is_plain_version(&version) {
            return Err(Refused::new(
                "metadata.resourceVersion",
                format!("`{}` is not a valid version", excerpt(&version)),
            ));
        }
        let heartbeats =
            items.0.iter().filter_map(|object| Some((excerpt(&object.metadata.name), object.heartbeat()?)));
        let heartbeats = heartbeats.collect();
        let states = items.0.into_iter().enumerate().map(|(index, object)| {
            let state = object.state().map_err(|refused| refused.within(&format!("items[{index}]")))?;
            Ok((state.name.clone(), state))
        });
        Ok(Self { nodes: states.collect::<Result<_, Refused>>()?, heartbeats, version })
    }
}

impl NodeEvent {
    /// Reads one line of a watch.
    pub fn parse(line: &[u8]) -> Result<Self, Refused> {
        let Kind { kind } = json::read(line)?;
        let within = |refused: Refused| refused.within("object");
        match kind.as_str() {
            "ADDED" | "MODIFIED" => {
                let Of::<Object> { object } = json::read(line)?;
                object.state().map(Self::Changed).map_err(within)
            }
            "DELETED" => {
                let Of::<Named> { object } = json::read(line)?;
                object.metadata.checked_name().map(Self::Deleted).map_err(within)
            }
            "BOOKMARK" => Ok(Self::Bookmark),
            "ERROR" => {
                let Of::<StatusObject> { object } = json::read(line)?;
                Ok(Self::Failed(object.status()))
            }
            other => Err(Refused::new("type", format!("unknown event type `{}`", excerpt(other)))),
        }
    }
}

impl ApiStatus {
    /// Parses the body of a non-200 response: a `Status` object, or any text.
    pub fn parse(code: u16, body: &[u8]) -> Self {
        let status =
            json::read::<StatusObject>(body).ok().map(StatusObject::status).filter(|status| !status.message.is_empty());
        let message = status.map_or_else(|| excerpt(&String::from_utf8_lossy(body)), |status| status.message);
        Self { code, message }
    }
}

impl StatusObject {
    fn status(self) -> ApiStatus {
        let text_or_reason = if self.message.is_empty() { &self.reason } else { &self.message };
        ApiStatus { code: self.code, message: excerpt_with_end(text_or_reason) }
    }
}

impl Meta {
    fn checked_name(self) -> Result<String, Refused> {
        if is_subdomain(&self.name) {
            return Ok(self.name);
        }
        Err(Refused::new("metadata.name", format!("`{}` is not a valid node name", excerpt(&self.name))))
    }
}

impl Object {
    fn heartbeat(&self) -> Option<Timestamp> {
        let conditions = &self.status.as_ref()?.conditions.0;
        conditions.iter().find(|condition| condition.kind == "Ready")?.heartbeat.as_ref()?.parse().ok()
    }

    fn state(self) -> Result<NodeState, Refused> {
        let Object { metadata: Meta { name, labels, annotations }, status } = self;
        let name = Meta { name, labels: Roles::default(), annotations: None }.checked_name()?;
        let mut state =
            NodeState { name, roles: labels.0, reason: "no Ready condition yet".into(), ..NodeState::default() };
        state.settings = annotations.and_then(|own| Settings::published(&own.args?, own.variables.as_deref()));
        let Some(Status { conditions, addresses, node_info }) = status else { return Ok(state) };
        if let Some(condition) = conditions.0.into_iter().find(|condition| condition.kind == "Ready") {
            state.ready = condition.status == "True";
            state.reason = if state.ready { String::new() } else { condition.description() };
        }
        for (index, found) in addresses.0.iter().enumerate().filter(|(_, address)| address.kind == "InternalIP") {
            let refused = |_| {
                let field = format!("status.addresses[{index}].address");
                Refused::new(field, format!("`{}` is not an IP address", excerpt(&found.address)))
            };
            state.internal_ips.push(found.address.parse().map_err(refused)?);
        }
        state.has_runtime = !node_info.as_ref().is_some_and(|info| info.runtime.starts_with("none://"));
        state.version = node_info.map(|info| excerpt(&info.kubelet_version));
        Ok(state)
    }
}

impl Condition {
    /// Joins the condition's reason and message, omitting missing parts.
    fn description(&self) -> String {
        let parts = [self.reason.as_deref(), self.message.as_deref()];
        excerpt(&parts.into_iter().flatten().filter(|text| !text.is_empty()).collect::<Vec<_>>().join(": "))
    }
}

/// The roles among a node's labels. Other labels take no memory.
#[derive(Default)]
struct Roles(BTreeSet<String>);

impl<'de> Deserialize<'de> for Roles {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Labels;
        impl<'de> Visitor<'de> for Labels {
            type Value = Roles;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("labels")
            }
            fn visit_unit<E: de::Error>(self) -> Result<Roles, E> {
                Ok(Roles::default())
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Roles, A::Error> {
                let mut roles = BTreeSet::new();
                while let Some(key) = map.next_key::<String>()? {
                    map.next_value::<de::IgnoredAny>()?;
                    let Some(role) = key.strip_prefix(ROLE_PREFIX) else { continue };
                    if !is_role(role) {
                        return Err(de::Error::custom(format_args!("`{role}` is not a valid role")));
                    }
                    roles.insert(role.to_owned());
                    if roles.len() > ROLES_MAX {
                        return Err(de::Error::custom(format_args!("more than {ROLES_MAX} roles")));
                    }
                }
                Ok(Roles(roles))
            }
        }
        deserializer.deserialize_any(Labels)
    }
}

/// The part of a label's key after its prefix: letters, digits and `-_.`, letters and digits at both ends.
fn is_role(role: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    let ends = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = role.as_bytes();
    bytes.len() <= ROLE_MAX_BYTES && role.bytes().all(plain) && ends(bytes.first()) && ends(bytes.last())
}

/// Whether a `resourceVersion` is safe in a URL.
pub(super) fn is_plain_version(version: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    !version.is_empty() && version.len() <= VERSION_MAX_BYTES && version.bytes().all(plain)
}

/// A DNS-1123 subdomain: labels of lower-case letters, digits and `-` that neither begin nor end with `-`, joined by
/// dots.
pub(super) fn is_subdomain(name: &str) -> bool {
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let label =
        |part: &str| !part.is_empty() && part.bytes().all(plain) && !part.starts_with('-') && !part.ends_with('-');
    name.len() <= NAME_MAX_BYTES && name.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn list(items: Value) -> Result<NodeList, Refused> {
        NodeList::parse(json!({"metadata": {"resourceVersion": "41"}, "items": items}).to_string().as_bytes())
    }

    fn node() -> Value {
        json!({
            "metadata": {"name": "server-1", "labels": {"node-role.kubernetes.io/etcd": "true", "disk": "fast"}, "uid": "x"},
            "spec": {"podCIDR": "10.42.0.0/24"},
            "status": {
                "conditions": [{"type": "Ready", "status": "False", "reason": "KubeletNotReady", "message": "cni\nnot \u{1b}[1mready"}],
                "addresses": [
                    {"type": "Hostname", "address": "server-1"},
                    {"type": "InternalIP", "address": "192.168.200.1"},
                    {"type": "InternalIP", "address": "fd00:200::1"},
                ],
                "nodeInfo": {"kubeletVersion": "v1.35.0+k3s1"},
            },
        })
    }

    #[test]
    fn node_state_has_the_fields_that_formation_needs() {
        let nodes = list(json!([node(), {"metadata": {"name": "agent-1", "labels": null}}])).unwrap().nodes;
        let server = &nodes["server-1"];
        assert_eq!(server.reason, "KubeletNotReady: cni not \\x1b[1mready");
        assert_eq!(server.roles, BTreeSet::from(["etcd".to_owned()]));
        assert_eq!(server.internal_ips, ["192.168.200.1", "fd00:200::1"].map(|ip| ip.parse::<IpAddr>().unwrap()));
        assert_eq!(server.version.as_deref(), Some("v1.35.0+k3s1"));
        assert_eq!(nodes["agent-1"].reason, "no Ready condition yet");
    }

    #[test]
    fn malformed_fields_are_rejected_by_name() {
        let labels: Value = (0..=ROLES_MAX)
            .map(|i| (format!("{ROLE_PREFIX}r{i}"), json!("")))
            .collect::<serde_json::Map<_, _>>()
            .into();
        let conditions = vec![json!({"type": "x", "status": "y"}); PARTS_MAX + 1];
        for (at, value, expected) in [
            ("/metadata/name", json!("Server_1"), "items[0].metadata.name: `Server_1` is not a valid node name"),
            ("/metadata/name", json!("a\u{1b}[2J"), "items[0].metadata.name: `a\\x1b[2J` is not"),
            ("/metadata/name", json!(""), "items[0].metadata.name: `` is not"),
            ("/metadata/name", json!("a..b"), "items[0].metadata.name: `a..b` is not"),
            ("/metadata/name", json!("x".repeat(254)), "items[0].metadata.name: `xxx"),
            ("/metadata/name", json!(1), "items[0].metadata.name: invalid type"),
            (
                "/metadata/labels",
                json!({"node-role.kubernetes.io/\u{7}": ""}),
                "items[0].metadata.labels: `\\x07` is not a valid role",
            ),
            (
                "/metadata/labels",
                json!({"node-role.kubernetes.io/": ""}),
                "items[0].metadata.labels: `` is not a valid role",
            ),
            ("/metadata/labels", labels, "items[0].metadata.labels: more than 32 roles"),
            ("/metadata/labels", json!([]), "items[0].metadata.labels: invalid type"),
            ("/status/conditions", json!(conditions), "items[0].status.conditions: more than 64 elements"),
            ("/status/conditions/0/status", json!(true), "items[0].status.conditions[0].status: invalid type"),
            (
                "/status/addresses/1/address",
                json!("1.2.3.4; id"),
                "items[0].status.addresses[1].address: `1.2.3.4; id` is not an IP",
            ),
        ] {
            let mut node = node();
            *node.pointer_mut(at).unwrap() = value;
            let refused = list(json!([node])).unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{refused}");
            assert!(refused.len() < 500, "{refused}");
        }
        let many = vec![json!({"metadata": {"name": "a"}}); NODES_MAX + 1];
        assert!(list(json!(many)).unwrap_err().to_string().starts_with("items: more than 256 elements"));
        for (body, expected) in [
            (
                r#"{"metadata":{"resourceVersion":"1&watch=0"},"items":[]}"#,
                "metadata.resourceVersion: `1&watch=0` is not",
            ),
            (r#"{"metadata":{"resourceVersion":""},"items":[]}"#, "metadata.resourceVersion: `` is not"),
            (r#"{"metadata":{"resourceVersion":"1"}}"#, "the response: missing field `items`"),
            ("starting", "the response: expected value"),
        ] {
            let refused = NodeList::parse(body.as_bytes()).unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{refused}");
        }
    }

    #[test]
    fn long_reasons_and_versions_are_truncated_with_a_note() {
        let mut node = node();
        *node.pointer_mut("/status/conditions/0/message").unwrap() = json!("m".repeat(100_000));
        *node.pointer_mut("/status/nodeInfo/kubeletVersion").unwrap() = json!("v".repeat(100_000));
        let nodes = list(json!([node])).unwrap().nodes;
        let state = &nodes["server-1"];
        for text in [&state.reason, state.version.as_ref().unwrap()] {
            assert!(text.len() < 400 && text.ends_with(" more characters)"), "{text}");
        }
    }

    #[test]
    fn events_of_a_watch() {
        let event = |kind: &str, object: Value| {
            NodeEvent::parse(json!({"type": kind, "object": object}).to_string().as_bytes()).map_err(|e| e.to_string())
        };
        assert!(matches!(event("ADDED", node()), Ok(NodeEvent::Changed(state)) if state.name == "server-1"));
        assert_eq!(event("DELETED", node()), Ok(NodeEvent::Deleted("server-1".into())));
        assert_eq!(event("BOOKMARK", json!({"metadata": {"resourceVersion": "50"}})), Ok(NodeEvent::Bookmark));
        let gone =
            json!({"kind": "Status", "status": "Failure", "reason": "Expired", "message": "too old", "code": 410});
        let failed = NodeEvent::Failed(ApiStatus { code: 410, message: "too old".into() });
        assert_eq!(event("ERROR", gone), Ok(failed));
        for (kind, object, expected) in [
            ("ADDED", json!({"metadata": {"name": "A"}}), "object.metadata.name: `A` is not"),
            ("DELETED", json!({"metadata": {}}), "object.metadata: missing field `name`"),
            ("ERROR", json!({"code": 70_000}), "object.code: invalid value"),
            ("OBEY\u{1b}", json!({}), "type: unknown event type `OBEY\\x1b`"),
        ] {
            let refused = event(kind, object).unwrap_err();
            assert!(refused.starts_with(expected), "{refused}");
        }
    }

    #[test]
    fn a_failed_answer_is_a_status_or_any_text() {
        let of = |body: &str| ApiStatus::parse(500, body.as_bytes()).message;
        assert_eq!(of(r#"{"message":"etcdserver: leader changed","code":500}"#), "etcdserver: leader changed");
        assert_eq!(of(r#"{"reason":"Unauthorized"}"#), "Unauthorized");
        assert_eq!(of("starting\n"), "starting");
        assert_eq!(of("{}"), "{}");
        assert!(of(&"<".repeat(100_000)).len() < 400);
    }
}
