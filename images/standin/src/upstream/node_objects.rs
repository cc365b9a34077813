//! Watches the cluster's node objects, and does what k3s's own controllers do with them: labels this server with its
//! roles, and cleans up after nodes that leave.

use std::convert::Infallible;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};

use crate::api::{self, App};
use crate::cli::Settings;
use crate::http_client::{Client, NetError};
use crate::json_lines::Lines;
use crate::{logfmt, node_removal, object_fields};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(2);
/// The server ends a watch after this long, and the next one lists all nodes again. A watch that lasts longer has lost
/// its server.
const WATCH_TIME: Duration = Duration::from_secs(300);

/// Calls `on_node` with every node, again whenever one changes, and with `true` when one is deleted. If the watch or
/// `on_node` fails, it starts again with all nodes.
pub(super) async fn watch(api: &Client, mut on_node: impl AsyncFnMut(Value, bool) -> Result<(), String>) -> Infallible {
    let path = format!("/api/v1/nodes?watch=true&timeoutSeconds={}", WATCH_TIME.as_secs());
    loop {
        let watched = async {
            let response = api.open(Method::GET, &path, Vec::new()).await.map_err(|e| e.to_string())?;
            if !response.status().is_success() {
                return Err(response.status().to_string());
            }
            let mut lines = Lines::new(response.into_body());
            while let Some(line) = lines.next().await.map_err(|error| error.to_string())? {
                let mut event: Value = serde_json::from_slice(&line).map_err(|error| error.to_string())?;
                if event["object"]["kind"] == "Node" {
                    on_node(event["object"].take(), event["type"] == "DELETED").await?;
                }
            }
            Ok(())
        };
        let ended = tokio::time::timeout(WATCH_TIME + CALL_TIMEOUT, watched).await;
        if let Err(error) = ended.unwrap_or_else(|_| Err(NetError::Timeout.to_string())) {
            logfmt::info(format!("Waiting to watch nodes: {error}"));
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Manages the node objects for a server. `etcd_name` is the name of its etcd member, if it has one.
pub(super) async fn manage(app: &App, admin: &Client, etcd_name: Option<String>) -> Infallible {
    let mut roles = Some(roles(app, etcd_name));
    watch(admin, async |node, is_deleted| {
        let name = object_fields::name(&node);
        if is_deleted {
            node_removal::remove_member(&app.etcd, &node).await.map_err(|error| error.to_string())?;
            return api::forget_node_password(&app.etcd, name).await.map_err(|error| error.to_string());
        }
        if let Some(change) = roles.as_ref().filter(|_| name == app.settings.node_name) {
            patch(admin, name, change).await?;
            roles = None;
            return Ok(());
        }
        let mut left = node.clone();
        if !node_removal::leave(&app.etcd, &mut left).await.map_err(|error| error.to_string())? {
            return Ok(());
        }
        // In a merge patch, null removes a key.
        let mut annotations = left["metadata"]["annotations"].take();
        for key in node["metadata"]["annotations"].as_object().into_iter().flat_map(|all| all.keys()) {
            annotations[key] = annotations[key].take();
        }
        patch(admin, name, &json!({"metadata": {"annotations": annotations}})).await
    })
    .await
}

/// Publishes what this k3s runs with on its node, as soon as the kubelet has registered that.
pub(super) async fn annotate(kubelet: &Client, settings: &Settings) -> Infallible {
    let (args, variables) = (json!(settings.args).to_string(), crate::kubelet::published_variables());
    let change = json!({"metadata": {"annotations": {"k3s.io/node-args": args, "k3s.io/node-env": variables}}});
    while patch(kubelet, &settings.node_name, &change).await.is_err() {
        tokio::time::sleep(RETRY).await;
    }
    std::future::pending().await
}

/// The patch that gives this server's node its roles.
fn roles(app: &App, etcd_name: Option<String>) -> Value {
    let mut metadata = json!({"labels": {"node-role.kubernetes.io/control-plane": "true"}});
    if let Some(name) = etcd_name {
        metadata["labels"]["node-role.kubernetes.io/etcd"] = json!("true");
        metadata["annotations"] = json!({node_removal::NAME: name, node_removal::ADDRESS: app.settings.node_ip});
    }
    json!({"metadata": metadata})
}

async fn patch(admin: &Client, name: &str, patch: &Value) -> Result<(), String> {
    let path = format!("/api/v1/nodes/{name}");
    let answer = admin.request(Method::PATCH, &path, patch.to_string().into_bytes(), CALL_TIMEOUT).await;
    let status = answer.map_err(|error| error.to_string())?.status;
    if status.is_success() { Ok(()) } else { Err(format!("failed to patch node {name}: {status}")) }
}
