//! Cleans up after nodes that leave: removes their server from etcd's members, and the password stored for their name.
//! Source: k3s `pkg/etcd/member_controller.go`, `pkg/node/controller.go`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::api;
use crate::etcd::client::EtcdClient;
use crate::http_client::Endpoint;
use crate::logfmt;
use crate::object_fields;
use crate::objects::error::ApiError;
use crate::objects::kinds;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Finalizers that keep a deleted node until its server has left etcd and its password is removed.
const FINALIZERS: [&str; 2] = ["wrangler.cattle.io/managed-etcd-controller", "wrangler.cattle.io/node"];
/// Annotation that asks for a server to leave etcd while its node stays.
const REMOVE: &str = "etcd.k3s.cattle.io/remove";
const REMOVED: &str = "etcd.k3s.cattle.io/removed-node-name";
pub(crate) const NAME: &str = "etcd.k3s.cattle.io/node-name";
pub(crate) const ADDRESS: &str = "etcd.k3s.cattle.io/node-address";

/// Sets the finalizers of a new node.
pub(crate) fn add_finalizers(node: &mut Value) {
    node["metadata"]["finalizers"] = json!(FINALIZERS);
}

/// Removes a node that is marked for deletion, after its server has left etcd.
pub(crate) async fn release(etcd: &EtcdClient, node: &Value) -> Result<(), ApiError> {
    let name = object_fields::name(node);
    remove_member(etcd, node).await?;
    api::forget_node_password(etcd, name).await?;
    Ok(etcd.delete(&(kinds::core("nodes")?.prefix(None) + name), CALL_TIMEOUT).await?)
}

/// Removes a server from etcd if the annotations of its node ask for that. Returns whether `node` has changed.
pub(crate) async fn leave(etcd: &EtcdClient, node: &mut Value) -> Result<bool, ApiError> {
    let annotation = |name: &str| node["metadata"]["annotations"][name].as_str().map(str::to_owned);
    let (removed, current) = (annotation(REMOVED), annotation(NAME));
    if !annotation(REMOVE).is_some_and(|wanted| wanted.eq_ignore_ascii_case("true")) {
        return Ok(false);
    }
    if removed.is_some() && (current.is_none() || removed == current) {
        return Ok(false);
    }
    let has_rejoined = removed.is_some();
    if !has_rejoined {
        remove_member(etcd, node).await?;
    }
    let Some(annotations) = node["metadata"]["annotations"].as_object_mut() else { return Ok(false) };
    if has_rejoined {
        // The server has joined again under another name, so the annotations are reset.
        annotations.remove(REMOVED);
        annotations.insert(REMOVE.to_owned(), json!("false"));
    } else {
        annotations.insert(REMOVED.to_owned(), json!(current));
        annotations.remove(NAME);
        annotations.remove(ADDRESS);
    }
    Ok(true)
}

/// Removes the etcd member of a node's server, if it has one.
pub(crate) async fn remove_member(etcd: &EtcdClient, node: &Value) -> Result<(), ApiError> {
    let annotations = &node["metadata"]["annotations"];
    let (Some(name), Some(address)) = (annotations[NAME].as_str(), annotations[ADDRESS].as_str()) else {
        return Ok(());
    };
    let has_address = |url: &String| Endpoint::parse(url, 2380).is_ok_and(|peer| peer.host == address);
    let members = etcd.member_list(CALL_TIMEOUT).await?;
    let member = members.iter().find(|member| member.name == name && member.peer_urls.iter().any(has_address));
    if let Some(member) = member {
        logfmt::info(format!("Removing name={name} id={} address={address} from etcd", member.id));
        etcd.member_remove(&member.id, CALL_TIMEOUT).await?;
    }
    Ok(())
}
