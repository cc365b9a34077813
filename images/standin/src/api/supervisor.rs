//! k3s's own paths: what servers (`/v1-k3s/server-bootstrap`, `/db/info`) and agents (`/v1-k3s/config`, certificates)
//! fetch with the token. An error is logged, and answered with a Status object: 403 for anonymous requests, 401 for
//! wrong credentials. Source: k3s `pkg/server/handlers`, `pkg/server/auth`.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::{HeaderMap, Response};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::address_families::joined;
use crate::api::auth::Identity;
use crate::api::{App, Body, respond};
use crate::etcd::client::{EtcdClient, EtcdError, Expect};
use crate::objects::error::ApiError;
use crate::objects::prepare::new_uid;
use crate::objects::store;
use crate::objects::validate::valid_name;
use crate::token::hex;
use crate::{bootstrap, credentials, logfmt, object_fields};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn route(
    app: &App,
    identity: &Identity,
    peer: SocketAddr,
    path: &str,
    headers: &HeaderMap,
) -> Response<Body> {
    let answer = match identity {
        Identity::Token { server } => answer(app, *server, path, headers).await,
        Identity::Rejected => {
            logfmt::error(format!("Failed to authenticate request from {peer}: invalid username/password combination"));
            Err(ApiError::new(401, "Unauthorized", "not authorized"))
        }
        Identity::Anonymous | Identity::Certificate(_) => Err(forbidden("forbidden")),
    };
    answer.unwrap_or_else(|error| {
        logfmt::error(format!("Sending HTTP/1.1 {} response to {peer}: {error}", error.code));
        respond::refusal(&error)
    })
}

fn forbidden(why: &str) -> ApiError {
    ApiError::new(403, "Forbidden", why)
}

fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(500, "InternalError", format!("Internal error occurred: {error}"))
}

/// Answers a client that knows the token. With `server`, it may fetch what servers share.
async fn answer(app: &App, server: bool, path: &str, headers: &HeaderMap) -> Result<Response<Body>, ApiError> {
    let layout = &app.settings.layout;
    let is_shared = |name: &&str| path == format!("/v1-k3s/{name}.crt");
    if let Some(name) = credentials::SHARED_BY_NODES.into_iter().find(is_shared) {
        return Ok(respond::text(200, &credentials::shared_pair(layout, name).map_err(internal)?));
    }
    Ok(match path {
        "/v1-k3s/server-bootstrap" | "/db/info" if !server => return Err(forbidden("forbidden")),
        "/v1-k3s/server-bootstrap" => respond::bytes(bootstrap::read(layout).map_err(internal)?),
        "/db/info" => {
            let members = app.etcd.call("/v3/cluster/member/list", &json!({}), CALL_TIMEOUT).await;
            respond::json(200, &members.map_err(|error| internal(format!("failed to get etcd MemberList: {error}")))?)
        }
        "/v1-k3s/config" => respond::json(200, &config(app)),
        "/v1-k3s/client-ca.crt" => respond::text(200, &app.authorities.client.pem),
        "/v1-k3s/server-ca.crt" => respond::text(200, &app.authorities.server.pem),
        "/v1-k3s/readyz" | "/v1-k3s/client-kubelet.crt" | "/v1-k3s/serving-kubelet.crt"
            if !app.up.load(Ordering::Acquire) =>
        {
            return Err(ApiError::new(503, "ServiceUnavailable", "runtime core not ready"));
        }
        "/v1-k3s/readyz" => respond::text(200, "ok"),
        "/v1-k3s/client-kubelet.crt" | "/v1-k3s/serving-kubelet.crt" => {
            respond::text(200, &kubelet_pair(app, path, headers).await?)
        }
        _ => respond::text(404, "404 page not found\n"),
    })
}

fn config(app: &App) -> Value {
    let upstream = app.settings.upstream.as_ref();
    json!({
        "FlannelBackend": if upstream.is_none_or(|own| own.has_flannel) { "host-gw" } else { "none" },
        "DisableKubeProxy": upstream.is_some_and(|own| !own.has_proxy),
        "AdvertiseIP": app.settings.advertise.to_string(),
        "HTTPSPort": app.settings.https_port,
        "SupervisorPort": app.settings.supervisor_port,
        "ClusterIPRange": joined(&app.settings.cluster_cidrs, ","),
        "ServiceIPRange": joined(&app.settings.service_cidrs, ","),
    })
}

async fn kubelet_pair(app: &App, path: &str, headers: &HeaderMap) -> Result<String, ApiError> {
    let header = |name: &str| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().trim().to_owned();
    let (name, password) = (header("k3s-node-name").to_lowercase(), header("k3s-node-password"));
    if !valid_name(&name) || password.is_empty() {
        return Err(ApiError::new(400, "BadRequest", "node name or password not set"));
    }
    if check_node_password(&app.etcd, &name, &password).await.map_err(internal)? == NodePassword::Rejected {
        return Err(forbidden(&format!("unable to verify password for node {name}: hash does not match")));
    }
    let serving = path == "/v1-k3s/serving-kubelet.crt";
    let ca = if serving { &app.authorities.server } else { &app.authorities.client };
    let ips: Vec<String> = header("k3s-node-ip").split(',').map(str::to_owned).collect();
    credentials::kubelet_pair(&app.settings.layout, ca, serving, &name, &ips).map_err(internal)
}

/// Whether a node presented the password that is stored for its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodePassword {
    Accepted,
    Rejected,
}

impl NodePassword {
    /// k3s's message for a rejected node.
    pub(crate) const REJECTION: &str = "Node password rejected, duplicate hostname or contents of '/etc/rancher/node/password' may not match server node-passwd entry, try enabling a unique node name with the --with-node-id flag";
}

/// The secret with a node's password, and its key.
fn password_secret(node: &str) -> (String, String) {
    let secret = format!("{node}.node-password.k3s");
    let key = format!("/registry/secrets/kube-system/{secret}");
    (secret, key)
}

/// Removes the password that is stored for a node's name, so that another node can take the name.
pub(crate) async fn forget_node_password(etcd: &EtcdClient, node: &str) -> Result<(), EtcdError> {
    etcd.delete(&password_secret(node).1, CALL_TIMEOUT).await
}

/// Checks a node's password. The first node with a name sets it (a hash is stored); later ones must present the same.
pub(crate) async fn check_node_password(
    etcd: &EtcdClient,
    name: &str,
    password: &str,
) -> Result<NodePassword, EtcdError> {
    let (secret, key) = password_secret(name);
    let hash = json!(STANDARD.encode(hex(digest(&SHA256, password.as_bytes()).as_ref())));
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "k3s.cattle.io/node-password", "immutable": true, "data": {"hash": hash},
        "metadata": {
            "name": secret, "namespace": "kube-system", "uid": new_uid(), "creationTimestamp": object_fields::now_text(),
        },
    });
    if etcd.put_if(&key, object.to_string().as_bytes(), Expect::Absent, CALL_TIMEOUT).await?.is_some() {
        return Ok(NodePassword::Accepted);
    }
    let stored = etcd.get(&key, CALL_TIMEOUT).await?.as_ref().map(store::object).transpose()?;
    Ok(if stored.is_some_and(|s| s["data"]["hash"] == hash) { NodePassword::Accepted } else { NodePassword::Rejected })
}
